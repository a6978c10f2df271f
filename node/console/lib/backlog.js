/** The waiting messages and dead letters of a queue or sink. */

import { present } from './assert.js';
import { mono, muted, prose, relativeTime } from './components.js';
import { confirmDialog, formDialog } from './dialog.js';
import { h } from './dom.js';
import { button, removeButton, segmented } from './form.js';
import { NONE, count, plural } from './format.js';
import { segment } from './http.js';
import { CONTENT_COLUMNS, viewButton } from './messages.js';
import { param, setParams } from './router.js';
import { api, isAdmin } from './session.js';
import { actionsColumn, column, endpoint, list, paged } from './table.js';
import { toast } from './toast.js';

/** @import { Child } from './dom.js' */
/** @import { Choice } from './form.js' */
/** @import { Column, ListSpec } from './table.js' */

/**
 * @typedef {`${'queues' | 'sinks'}/{}`} Backlog
 * @typedef {`${Backlog}/dead-letters`} DeadLetters
 * @typedef {Column<Api.StoredMessageInfo>} MessageColumn
 * @typedef {ListSpec<Api.StoredMessagePage, Api.StoredMessageInfo, never>} MessageList
 */

/** @type {Choice[]} */
const VIEWS = [
  ['', 'Waiting'],
  ['dead-letters', 'Dead letters'],
];

/** @type {MessageColumn[]} */
const COLUMNS = [column('Stored', (message) => relativeTime(message.time)), ...CONTENT_COLUMNS];

/**
 * @param {string} title
 * @returns {MessageColumn}
 */
export function reasonColumn(title) {
  return column(title, ({ reason }) => (reason ? prose(reason) : muted(NONE)), 'wrap');
}

/**
 * @typedef {object} View
 * @property {string} explanation Shown if there are no messages.
 * @property {MessageColumn[]} columns Those after the time, topic and payload.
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
 * @param {View} view
 * @returns {MessageList}
 */
function waitingMessages({ explanation, columns }) {
  return {
    label: 'Waiting messages',
    empty: ['No waiting messages', explanation, 'queue'],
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
    empty: ['No dead letters', explanation, 'good'],
    above: ({ total }) => total > 0 && isAdmin() && bulkActions(path, total),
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
  const subject = `all dead letters (currently ${count(total)})`;
  return h(
    'div.card-header',
    h('h2', plural(total, 'dead letter')),
    h(
      'div.buttons',
      button('Retry all', () => retry(path, subject), { admin: true }),
      button('Purge all', () => purge(path, subject), { kind: 'danger', admin: true }),
    ),
  );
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
    removeButton('Purge', () => purge(`${path}/${segment(present(id))}`, subject)),
  ];
}

/**
 * @param {DeadLetters | `${DeadLetters}/{}`} path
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
 */
function purge(path, subject) {
  confirmDialog({
    title: 'Purge dead letters',
    text: ['Delete ', subject, '? This cannot be undone.'],
    action: 'Purge',
    submit: () => api.delete(path, { force: true }),
    done: (result) => toast(`Purged ${plural(result.count, 'dead letter')}`),
  });
}
