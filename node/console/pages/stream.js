import { absoluteTime, clientLink, notice } from '../lib/components.js';
import { field } from '../lib/form.js';
import { CONTENT_COLUMNS, viewButton } from '../lib/messages.js';
import { subscribablePage } from '../lib/objects.js';
import { param } from '../lib/router.js';
import { streamLoader } from '../lib/stream-reader.js';
import {
  actionsColumn,
  bytesColumn,
  column,
  filterField,
  list,
  searchField,
} from '../lib/table.js';

/** @import { ControlEvent } from '../lib/dom.js' */
/** @import { Choice } from '../lib/form.js' */
/** @import { MessagePage, StreamPath } from '../lib/stream-reader.js' */
/** @import { Empty } from '../lib/table.js' */

const POLL_INTERVAL_MS = 1_000;
/** @type {Choice[]} */
const STARTS = [
  ['', 'Newest'],
  ['earliest', 'Earliest'],
  ['offset', 'An offset'],
  ['time', 'A time'],
];

/** @param {AbortSignal} signal */
export function streamPage(signal) {
  return subscribablePage(signal, {
    kind: 'stream',
    tile: (stats) => ({
      label: 'Next offset',
      value: stats.next_offset,
      detail: `kept from ${stats.first_offset}`,
    }),
    examples: (name) => [
      [
        'Replay everything, then continue live',
        `mosquitto_sub -q 1 -t '$stream/${name}@earliest/#'`,
      ],
      [
        'Start at `latest`, an offset or a time like `2030-01-31T08:00:00Z`; the filter is optional',
        `$stream/${name}@START/FILTER`,
      ],
    ],
    browser: (path) => messageBrowser(signal, path),
  });
}

/**
 * @param {AbortSignal} signal
 * @param {StreamPath} path
 */
function messageBrowser(signal, path) {
  /** @param {MessagePage} page */
  const read = ({ messages, next }) => ({ rows: messages, next });
  const source = { load: streamLoader(path), read };
  return list(signal, source, {
    label: 'Messages',
    intervalMs: POLL_INTERVAL_MS,
    key: (message) => message.offset,
    filters: filters(),
    empty: explainEmpty,
    extent: () => (param('start') ? 'oldest first' : 'newest first'),
    above: ({ skipped }) =>
      skipped && notice('info', 'A limit or a purge has removed some of the requested messages'),
    columns: [
      column('Offset', (message) => message.offset),
      column('Stored', (message) => absoluteTime(message.time)),
      ...CONTENT_COLUMNS,
      column('Publisher', (message) => clientLink(message.client)),
      bytesColumn('Size', (message) => message.payload.size),
      actionsColumn(viewButton),
    ],
  });
}

function filters() {
  /** @param {ControlEvent} event */
  const onchange = ({ target }) => showFieldsFor(target.value);
  const start = filterField('start', 'Start from', { options: STARTS, onchange });
  const offset = searchField('0', 'offset', 'Offset');
  const time = filterField('time', 'Local time', { type: 'datetime-local' });
  const follow = field('follow', 'Follow', { type: 'checkbox', checked: Boolean(param('follow')) });

  /** @param {string} choice */
  function showFieldsFor(choice) {
    offset.hidden = choice !== 'offset';
    time.hidden = choice !== 'time';
    follow.hidden = choice !== '';
  }

  showFieldsFor(param('start'));
  return [start, offset, time, searchField('plant/+/status', 'topic', 'Topic filter'), follow];
}

/**
 * @param {MessagePage} page
 * @returns {Empty}
 */
function explainEmpty({ next }) {
  if (next)
    return ['No matches in this part of the stream', 'Select Next to search further.', 'search'];
  if (['topic', 'start', 'from'].some(param))
    return ['No matches', 'Try another start or topic filter.', 'search'];
  const advice = param('follow')
    ? 'Waiting for a publish to one of its topics.'
    : 'Select Follow to watch them arrive.';
  return ['No messages', advice, 'layers'];
}
