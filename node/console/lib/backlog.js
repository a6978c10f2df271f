/** The waiting messages and dead letters of a queue or sink, and the dead letters of a source. */

import { present } from './assert.js';
import { failureReason, mono, muted, prose, relativeTime } from './components.js';
import { confirmDialog, formDialog } from './dialog.js';
import { h } from './dom.js';
import { button, removeButton, segmented } from './form.js';
import { NONE, count, plural } from './format.js';
import { MAX_PAGE_SIZE, segment } from './http.js';
import { CONTENT_COLUMNS, publisherLink, viewButton } from './messages.js';
import { untilComplete } from './publishers.js';
import { param, setParams } from './router.js';
import { api, isAdmin } from './session.js';
import { actionsColumn, column, endpoint, list, paged, searchField } from './table.js';
import { toast } from './toast.js';

/** @import { Child } from './dom.js' */
/** @import { Choice } from './form.js' */
/** @import { Failure } from './http.js' */
/** @import { Column, Empty, ListSpec } from './table.js' */

/**
 * @typedef {`${'queues' | 'sinks'}/{}`} Backlog
 * @typedef {`${Backlog | 'sources/{}'}/dead-letters`} DeadLetters
 * @typedef {Column<Api.StoredMessageInfo>} MessageColumn
 * @typedef {Record<'user' | 'client' | 'reason', string>} Selector
 * @typedef {ListSpec<Api.StoredMessagePage, Api.StoredMessageInfo, keyof Selector>} MessageList
 */

/** @type {Choice[]} */
const VIEWS = [
  ['', 'Waiting'],
  ['dead-letters', 'Dead letters'],
];

/** @type {MessageColumn[]} */
const COLUMNS = [
  column('Stored', (message) => relativeTime(message.time)),
  ...CONTENT_COLUMNS,
  column('Publisher', publisherLink),
];

/** How long the browser has to start a download. */
const DOWNLOAD_TIMEOUT_MS = 60_000;

/**
 * @param {string} title
 * @returns {MessageColumn}
 */
export function reasonColumn(title) {
  return column(title, ({ reason }) => (reason ? failureReason(reason) : muted(NONE)), 'wrap');
}

/**
 * @typedef {object} View
 * @property {string} explanation Shown if there are no messages.
 * @property {MessageColumn[]} columns Those after the time, topic, payload and publisher.
 */

/**
 * @param {AbortSignal} signal
 * @param {Backlog} path
 * @param {{waiting: View, dead: View}} views
 */
export function backlogBrowser(signal, path, { waiting, dead }) {
  const content = h('div');
  /** @type {AbortController | undefined} */
  let lifetime;

  /** @param {string} view */
  function show(view) {
    lifetime?.abort();
    lifetime = new AbortController();
    const source = paged(endpoint(`${path}/${view ? 'dead-letters' : 'messages'}`), 'messages');
    const spec = view ? deadLetters(`${path}/dead-letters`, dead) : waitingMessages(waiting);
    const shown = AbortSignal.any([signal, lifetime.signal]);
    content.replaceChildren(list(shown, source, { ...spec, key: ({ id }) => id }));
  }

  /** @param {string} view */
  function select(view) {
    setParams({ view, from: '' });
    show(view);
  }

  show(param('view'));
  return [h('div', segmented('Messages to show', VIEWS, param('view'), select)), content];
}

/**
 * @param {AbortSignal} signal
 * @param {DeadLetters} path
 * @param {View} view
 */
export function deadLetterBrowser(signal, path, view) {
  const source = paged(endpoint(path), 'messages');
  return list(signal, source, { ...deadLetters(path, view), key: ({ id }) => id });
}

function filters() {
  return [
    searchField('Exact name', 'user', 'User'),
    searchField('Exact ID', 'client', 'Client ID'),
    searchField('Part of the text', 'reason', 'Reason'),
  ];
}

/** @returns {Selector} */
function currentSelector() {
  return { user: param('user'), client: param('client'), reason: param('reason') };
}

function isFiltered() {
  return Object.values(currentSelector()).some(Boolean);
}

/**
 * @param {Empty} unfiltered
 * @returns {(page: Api.StoredMessagePage) => Empty}
 */
function explainEmpty(unfiltered) {
  return ({ next }) => {
    if (!isFiltered()) return unfiltered;
    if (next) return ['No matches on this page', 'Select Next to search further.', 'search'];
    return ['No matches', 'Try another user, client ID or reason.', 'search'];
  };
}

/**
 * @param {View} view
 * @returns {MessageList}
 */
function waitingMessages({ explanation, columns }) {
  return {
    label: 'Waiting messages',
    filters: filters(),
    empty: explainEmpty(['No waiting messages', explanation, 'queue']),
    columns: [...COLUMNS, ...columns, actionsColumn(viewButton)],
  };
}

/**
 * @param {DeadLetters} path
 * @param {View} view
 * @returns {MessageList}
 */
function deadLetters(path, { explanation, columns }) {
  return {
    label: 'Dead letters',
    filters: filters(),
    empty: explainEmpty(['No dead letters', explanation, 'good']),
    above: ({ total }) => total > 0 && bulkActions(path, total),
    columns: [
      ...COLUMNS,
      ...columns,
      actionsColumn((message) => [viewButton(message), isAdmin() && rowActions(path, message)]),
    ],
  };
}

/**
 * @param {DeadLetters} path
 * @param {number} total
 */
function bulkActions(path, total) {
  const selector = currentSelector();
  return h(
    'div.card-header',
    h('h2', plural(total, 'dead letter')),
    h(
      'div.buttons',
      button(isFiltered() ? 'Export matching' : 'Export all', () => download(path, selector)),
      isAdmin() && (isFiltered() ? actionsOnMatching(path, selector) : actionsOnAll(path, total)),
    ),
  );
}

/**
 * @param {DeadLetters} path
 * @param {number} total
 */
function actionsOnAll(path, total) {
  const subject = ['all dead letters ', h('span.stated-loss', `(currently ${count(total)})`)];
  const retryAll = () =>
    retryMany(['Deliver ', subject, ' again?'], (from) =>
      api.post(`${path}/retry`, undefined, { query: { from } }),
    );
  return [
    button('Retry all', retryAll, { admin: true }),
    button('Purge all', () => purge(path, subject, total), { kind: 'danger', admin: true }),
  ];
}

/**
 * @param {DeadLetters} path
 * @param {Selector} selector
 */
function actionsOnMatching(path, selector) {
  const retryMatching = () =>
    retryMany('Deliver the dead letters that match the filters again, on all pages?', (from) =>
      api.post(`${path}/matching/retry`, undefined, { query: { ...selector, from } }),
    );
  const purgeMatching = () =>
    confirmDialog({
      title: 'Purge dead letters',
      text: 'Delete the dead letters that match the filters, on all pages? They are counted first.',
      action: 'Purge',
      submit: (_, force) =>
        untilComplete((from) => api.delete(`${path}/matching`, { ...selector, from, force })),
      done: (total) => toast(`Purged ${plural(total, 'dead letter')}`),
    });
  return [
    button('Retry matching', retryMatching, { admin: true }),
    button('Purge matching', purgeMatching, { kind: 'danger', admin: true }),
  ];
}

/**
 * Saves the selected dead letters in a file, as one JSON object per line.
 *
 * @param {DeadLetters} path
 * @param {Selector} selector
 */
async function download(path, selector) {
  // The browser can keep a blob on disk.
  const parts = [];
  /** @type {Maybe<string>} */
  let from = null;
  try {
    do {
      /** @type {Api.StoredMessagePage} */
      const page = await api.get(path, { ...selector, from, limit: MAX_PAGE_SIZE });
      parts.push(new Blob(page.messages.map((message) => `${JSON.stringify(message)}\n`)));
      from = page.next;
    } while (from);
  } catch (error) {
    toast('The export failed', prose(/** @type {Failure} */ (error).message), 'bad');
    return;
  }
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/jsonl' }));
  h('a', { href, download: `${param('name')}-dead-letters.jsonl` }).click();
  setTimeout(() => URL.revokeObjectURL(href), DOWNLOAD_TIMEOUT_MS);
}

/**
 * @param {DeadLetters} path
 * @param {Api.StoredMessageInfo} message
 */
function rowActions(path, { id, topic }) {
  const subject = ['the dead letter on ', mono(topic)];
  return [
    button('Retry', () => retry(`${path}/${segment(present(id))}`, subject), {
      kind: 'quiet',
      admin: true,
    }),
    removeButton('Purge', () => purge(`${path}/${segment(present(id))}`, subject, 1)),
  ];
}

/**
 * @param {Child} text
 * @param {(from: Maybe<string>) => Promise<Api.BulkResult>} send
 */
function retryMany(text, send) {
  const submit = async () => {
    let remaining = 0;
    let expired = 0;
    const total = await untilComplete(async (from) => {
      const result = await send(from);
      remaining += result.remaining ?? 0;
      expired += result.expired ?? 0;
      return result;
    });
    return { total, remaining, expired };
  };
  formDialog({
    title: 'Retry dead letters',
    text,
    action: 'Retry',
    submit,
    done: ({ total, remaining, expired }) => {
      const title = `Retrying ${plural(total, 'dead letter')}`;
      if (expired > 0) {
        const reason = 'They stay, because a retry changes neither their expiry nor their topic.';
        const letters = plural(expired, 'expired or unpublishable dead letter');
        toast(`Cannot deliver ${letters}`, reason, 'warn');
      }
      if (remaining === 0) {
        toast(title);
        return;
      }
      const advice = 'Retry again once fewer messages are waiting, or raise the size limit.';
      toast(`${title}; no room for ${count(remaining)} more`, advice, 'warn');
    },
  });
}

/**
 * @param {`${DeadLetters}/{}`} path
 * @param {Child} subject
 */
function retry(path, subject) {
  formDialog({
    title: 'Retry dead letters',
    text: ['Deliver ', subject, ' again?'],
    action: 'Retry',
    submit: () => api.post(`${path}/retry`),
    done: (result) => toast(`Retrying ${plural(result.count, 'dead letter')}`),
  });
}

/**
 * @param {DeadLetters | `${DeadLetters}/{}`} path
 * @param {Child} subject Says how many are deleted.
 * @param {number} statedLoss
 */
function purge(path, subject, statedLoss) {
  confirmDialog({
    title: 'Purge dead letters',
    text: ['Delete ', subject, '? This cannot be undone.'],
    action: 'Purge',
    statedLoss,
    submit: (_, force) => api.delete(path, { force }),
    done: (result) => toast(`Purged ${plural(result.count, 'dead letter')}`),
  });
}
