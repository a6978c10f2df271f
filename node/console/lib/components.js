/** Stateless building blocks. */

import { h } from './dom.js';
import {
  NONE,
  ago,
  capitalise,
  compareText,
  dateTime,
  printable,
  printableLines,
  printableName,
} from './format.js';
import { icon } from './icons.js';
import { href, tenantHref } from './router.js';
import { isConfined } from './session.js';

/** @import { Child } from './dom.js' */
/** @import { Failure } from './http.js' */
/** @import { IconName } from './icons.js' */
/** @import { Params } from './router.js' */

/**
 * @typedef {'good' | 'info' | 'warn' | 'bad'} NoticeTone
 * @typedef {NoticeTone | 'neutral'} Tone
 * @typedef {[label: string, value: Child] | Falsy} Fact
 * @typedef {{label: string, value: Child, detail?: Child}} Tile
 */

const NEARLY_FULL_PERCENT = 80;
/** Enough for the commands about a publisher whose names are escaped throughout. */
const MAX_COMMANDS_LENGTH = 20_000;
const MAX_REASON_LENGTH = 2000;

/**
 * Shows text that a client or an operator chose: on one line, isolated and bounded.
 *
 * @param {string | Falsy} text
 * @param {typeof printable} [format]
 */
export function untrusted(text, format = printableName) {
  if (!text) return muted(NONE);
  return h('bdi.untrusted', { dir: 'ltr', title: format(text, 1000) }, format(text));
}

/**
 * Like `untrusted`, for topics, addresses and other text in a fixed-width font.
 *
 * @param {string | Falsy} text
 */
export function mono(text) {
  return h('span.mono', untrusted(text));
}

/**
 * Like `mono`, but never adds quotes, which would change the meaning of a payload.
 *
 * @param {string} text
 */
export function monoData(text) {
  return h('span.mono', untrusted(text, printable));
}

/**
 * Like `mono`, for text of several lines.
 *
 * @param {string} text
 */
export function codeBlock(text) {
  return h('pre.code-block', { tabindex: 0, dir: 'ltr' }, printableLines(text));
}

/**
 * Shows a sentence from the API, which has commands in backquotes and may quote clients.
 *
 * A command is shown whole or not at all. One that is cut inside a quotation leaves a shell waiting
 * for the closing quote, and the shell then runs the client ID in the next command that is pasted.
 * A name may contain backquotes too, so any part after the first backquote may be a command.
 *
 * @param {string} text
 */
export function prose(text) {
  const startsWithConfigKey = /^\w+\.\w/.test(text);
  const [opening, ...rest] = (startsWithConfigKey ? text : capitalise(text)).split('`');
  const parts = [printable(opening, 600)];
  let length = 0;
  for (const part of rest) {
    length += part.length + 1;
    if (length > MAX_COMMANDS_LENGTH) {
      parts.push('… (too long to show)');
      break;
    }
    parts.push(printable(part, Infinity));
  }
  return h(
    'bdi',
    { dir: 'ltr' },
    parts.map((part, index) => (index % 2 ? h('code', part) : part)),
  );
}

/**
 * Shows why a message or a connector has failed. That can quote a payload or a server's response,
 * so its backquotes mark no command.
 *
 * @param {string} text
 */
export function failureReason(text) {
  return h('bdi', { dir: 'ltr' }, printable(text, MAX_REASON_LENGTH));
}

/** @param {...Child} content */
export function muted(...content) {
  return h('span.muted', content);
}

/**
 * @param {string} path
 * @param {Params} params
 * @param {...Child} content
 */
export function link(path, params, ...content) {
  return h('a', { href: href(path, params) }, content);
}

/**
 * Like `link`, to a page of any tenant.
 *
 * @param {string} tenant
 * @param {string} path
 * @param {Params} params
 * @param {...Child} content
 */
export function tenantLink(tenant, path, params, ...content) {
  return h('a', { href: tenantHref(tenant, path, params) }, content);
}

/**
 * @param {string} label
 * @param {IconName} iconName
 * @param {string} path
 * @param {Params} [params]
 */
export function linkButton(label, iconName, path, params) {
  return h('a.button', { href: href(path, params) }, icon(iconName), label);
}

/** @param {string | Falsy} id */
export function clientLink(id) {
  return id ? link('/client', { id }, untrusted(id)) : muted(NONE);
}

/** @param {string | Falsy} name */
export function nodeLink(name) {
  if (!name || isConfined()) return untrusted(name);
  return link('/node', { name }, untrusted(name));
}

/**
 * Links to the first few of the named nodes.
 *
 * @param {string[]} names
 * @param {number} [max]
 */
export function nodeLinks(names, max = 4) {
  if (names.length === 0) return muted(NONE);
  const rest = names.length > max && muted(`and ${names.length - max} more`);
  return inline(names.toSorted(compareText).slice(0, max).map(nodeLink), rest);
}

/** @param {...Child} content */
export function inline(...content) {
  return h('span.inline', content);
}

/**
 * @param {Child} label
 * @param {Tone} [tone]
 */
export function badge(label, tone = 'neutral') {
  return h('span.badge', { class: tone }, label);
}

/**
 * A badge for a state that changes, such as `Connected`.
 *
 * @param {Child} label
 * @param {Tone} tone
 */
export function status(label, tone) {
  return h('span.badge.status', { class: tone }, label);
}

/** @param {boolean} isConnected */
export function connectionStatus(isConnected) {
  return isConnected ? status('Connected', 'good') : status('Offline', 'neutral');
}

/**
 * @param {string | Falsy} time
 * @param {string} [fallback]
 */
export function relativeTime(time, fallback = NONE) {
  return time ? h('time', { datetime: time, title: dateTime(time) }, ago(time)) : muted(fallback);
}

/** @param {string} time */
export function absoluteTime(time) {
  return h('time', { datetime: time, title: ago(time) }, dateTime(time));
}

/**
 * @param {{title: string, note?: Child, actions?: Child}} header
 * @param {...Child} content
 */
export function card({ title, note, actions }, ...content) {
  return h(
    'section.card',
    { key: title, 'aria-label': title },
    h('header.card-header', h('div', h('h2', title), note && h('p.muted', note)), actions),
    content,
  );
}

/** @param {Fact[]} entries Labels and values. Falsy entries are skipped. */
export function facts(entries) {
  /** @param {[string, Child]} entry */
  const fact = ([label, value]) => h('div', { key: label }, h('dt', label), h('dd', value));
  return h('dl.facts', entries.filter(Boolean).map(fact));
}

/** @param {Tile[]} entries */
export function tiles(entries) {
  /** @param {Tile} tile */
  const tile = ({ label, value, detail }) =>
    h('div.tile', h('dt', label), h('dd.tile-value', value), h('dd.muted', detail));
  return h('dl.tiles', entries.map(tile));
}

/**
 * @param {Maybe<number>} used
 * @param {number} limit
 */
export function usageBar(used, limit) {
  const percent = limit > 0 ? Math.min((100 * (used ?? 0)) / limit, 100) : 100;
  const tone = percent >= NEARLY_FULL_PERCENT ? 'warn' : 'info';
  return h('span.usage-bar', { class: tone }, h('i', { style: { width: `${percent}%` } }));
}

/**
 * @param {NoticeTone} tone
 * @param {Child} title
 * @param {...Child} detail
 */
export function notice(tone, title, ...detail) {
  return h(
    'div.notice',
    { class: tone },
    icon(tone),
    h('div', h('p.notice-title', title), detail.some(Boolean) && h('p', detail)),
  );
}

/** @param {Failure} error */
export function errorNotice(error) {
  const content = notice('bad', prose(error.message), error.hint && prose(error.hint));
  return h('div.error', { role: 'alert' }, content);
}

/**
 * Warns that a result lacks the part of the named nodes, if there are any.
 *
 * @param {string[]} names
 */
export function unreachableNotice(names) {
  if (names.length === 0) return null;
  return notice('warn', 'This list may be incomplete', 'No response from ', nodeLinks(names));
}

/**
 * @param {string} title
 * @param {Child} [detail]
 * @param {IconName} [iconName]
 */
export function emptyState(title, detail, iconName = 'inbox') {
  return h('div.empty', icon(iconName), h('p.empty-title', title), detail && h('p', detail));
}
