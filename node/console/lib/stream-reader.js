/**
 * Pages of a stream, in either direction. The API reads only forwards, so a page of the newest
 * messages comes from a window of offsets before the end.
 */

import { present } from './assert.js';
import { MAX_PAGE_SIZE } from './http.js';
import { api } from './session.js';

/** @import { ListQuery, Loader } from './table.js' */

/**
 * @typedef {'streams/{}'} StreamPath
 * @typedef {Awaited<ReturnType<typeof readStats>>} Stats
 * @typedef {ListQuery<'start' | 'offset' | 'time' | 'topic'>} ReadQuery
 */

/**
 * A page that was read backwards has the `range` of offsets that was searched for it.
 *
 * @typedef {object} MessagePage
 * @property {Api.StoredMessageInfo[]} messages
 * @property {?string} next
 * @property {boolean} [skipped]
 * @property {{begin: number, end: number}} [range]
 */

/** The offsets that one backward page searches for a topic filter, or among gaps. */
const FILTER_WINDOW = 1_000;
/** Shrinks the window of a stream whose messages are large. */
const WINDOW_BYTES = 2 * 1024 * 1024;
/** The windows of `readRecent`, as multiples of its limit. None exceeds `MAX_WINDOW_BYTES`. */
const SEARCH_STEPS = [1, 4, 20, 75];
const MAX_WINDOW_BYTES = 8 * 1024 * 1024;

/**
 * Returns a loader for `list`, which reads a page again only if that can have grown.
 *
 * @param {StreamPath} path
 * @returns {Loader<ReadQuery & {follow: string}, MessagePage>}
 */
export function streamLoader(path) {
  /** @type {{key?: string, page?: MessagePage}} */
  let cached = {};
  return async ({ follow, ...query }, signal) => {
    const key = JSON.stringify(query);
    const previous = cached.key === key ? cached.page : null;
    const canGrow = query.start ? !previous?.next : follow && !query.from;
    if (previous && !canGrow) return previous;
    const page = query.start
      ? await readForwards(path, query, signal)
      : await readBackwards(path, query, previous, signal);
    cached = { key, page };
    return page;
  };
}

/**
 * @param {StreamPath} path
 * @param {ReadQuery} query
 * @param {AbortSignal} signal
 */
async function readForwards(path, { start, offset, time, from, topic, limit }, signal) {
  const position = { offset, time: time && new Date(time).toISOString() }[start];
  const query = { from: from || position, topic, limit, skip_removed: true };
  const { messages, next, at_end, skipped } = await api.get(`${path}/messages`, query, signal);
  return { messages, skipped, next: at_end ? null : String(next) };
}

/**
 * Returns the matches from `begin` up to `end`, newest first, reusing those of `previous`.
 *
 * @param {StreamPath} path
 * @param {ReadQuery} query
 * @param {Maybe<MessagePage>} previous
 * @param {AbortSignal} signal
 */
async function readBackwards(path, { from, topic, limit }, previous, signal) {
  const stats = await readStats(path, signal);
  const end = from ? Number(from) : stats.next_offset;
  const isSparse = topic || hasGaps(stats);
  const width = Math.min(isSparse ? FILTER_WINDOW : limit, messagesIn(WINDOW_BYTES, stats));

  const earlier = previous?.range && { messages: previous.messages, ...previous.range };
  const isAdjacent = earlier && earlier.end >= end - width && earlier.end <= end;
  const windowEnd = isAdjacent ? end : await skipGap(path, stats, end, signal);
  const windowStart = Math.max(windowEnd - width, stats.first_offset);
  const known = isAdjacent ? earlier : { messages: [], begin: windowStart, end: windowStart };
  const added = await readRange(path, topic, known.end, windowEnd, signal);
  const matches = [...added.reverse(), ...known.messages];
  const messages = matches
    .filter(({ offset }) => present(offset) >= stats.first_offset)
    .slice(0, limit);
  const begin = messages.length === limit ? present(messages.at(-1)?.offset) : known.begin;
  return {
    messages,
    range: { begin, end },
    next: begin > stats.first_offset ? String(begin) : null,
  };
}

/**
 * Returns up to `limit` of a topic's latest messages from the offset `from` on, oldest first, and
 * the offset at which to continue. The search is bounded, so it may miss those of a rare topic.
 *
 * @param {StreamPath} path
 * @param {{topic: string, from: number, limit: number}} query
 * @param {AbortSignal} signal
 */
export async function readRecent(path, { topic, from, limit }, signal) {
  const stats = await readStats(path, signal);
  const first = Math.max(from, stats.first_offset);
  /** @type {Api.StoredMessageInfo[]} */
  let messages = [];
  let end = stats.next_offset;
  for (const factor of SEARCH_STEPS) {
    if (end <= first || messages.length >= limit) break;
    end = await skipGap(path, stats, end, signal);
    const width = Math.min(limit * factor, messagesIn(MAX_WINDOW_BYTES, stats));
    const begin = Math.max(end - width, first);
    const older = await readRange(path, topic, begin, end, signal);
    messages = [...older, ...messages];
    end = begin;
  }
  return { messages: messages.slice(-limit), next: stats.next_offset };
}

/**
 * @param {StreamPath} path
 * @param {AbortSignal} signal
 */
async function readStats(path, signal) {
  const { stats } = await api.get(path, {}, signal);
  if (!stats) throw new Error('the message log did not respond');
  return {
    ...stats,
    first_offset: present(stats.first_offset),
    next_offset: present(stats.next_offset),
  };
}

/**
 * @param {number} bytes
 * @param {Stats} stats
 */
function messagesIn(bytes, stats) {
  return stats.bytes > 0 ? Math.ceil((bytes * stats.messages) / stats.bytes) : 1;
}

/**
 * A restore leaves unused offsets, and so does the removal of one publisher's messages.
 *
 * @param {Stats} stats
 */
function hasGaps(stats) {
  return stats.next_offset - stats.first_offset > stats.messages;
}

/**
 * Returns the offset after the last message before `end`.
 *
 * @param {StreamPath} path
 * @param {Stats} stats
 * @param {number} end
 * @param {AbortSignal} signal
 */
async function skipGap(path, stats, end, signal) {
  if (!hasGaps(stats)) return end;
  let low = stats.first_offset;
  let high = end;
  // A binary search, whose first probe usually shows that there is no gap here.
  let from = end - 1;
  while (low < high) {
    const query = { from: String(from), limit: 1, skip_removed: true };
    const { messages } = await api.get(`${path}/messages`, query, signal);
    const offset = messages[0]?.offset ?? end;
    if (offset < end) low = offset + 1;
    else high = from;
    from = low + Math.floor((high - low) / 2);
  }
  return low;
}

/**
 * @param {StreamPath} path
 * @param {string} topic
 * @param {number} begin
 * @param {number} end
 * @param {AbortSignal} signal
 */
async function readRange(path, topic, begin, end, signal) {
  const messages = [];
  let from = begin;
  while (from < end) {
    const query = {
      from: String(from),
      topic,
      limit: Math.min(end - from, MAX_PAGE_SIZE),
      skip_removed: true,
    };
    const page = await api.get(`${path}/messages`, query, signal);
    messages.push(...page.messages.filter(({ offset }) => present(offset) < end));
    if (page.at_end) break;
    from = page.next;
  }
  return messages;
}
