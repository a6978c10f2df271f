/** The waiting messages and dead letters of a queue or sink. */

import { mono, muted, prose, relativeTime } from './components.js';
import { confirmDialog, formDialog } from './dialog.js';
import { h } from './dom.js';
import { button, removeButton, segmented } from './form.js';
import { NONE, count, plural } from './format.js';
import { CONTENT_COLUMNS, viewButton } from './messages.js';
import { param, setParams } from './router.js';
import { api, isAdmin } from './session.js';
import { actionsColumn, column, list } from './table.js';
import { toast } from './toast.js';

const VIEWS = [
  ['', 'Waiting'],
  ['dead-letters', 'Dead letters'],
];

const COLUMNS = [column('Stored', (message) => relativeTime(message.time)), ...CONTENT_COLUMNS];

export function reasonColumn(title) {
  return column(title, ({ reason }) => (reason ? prose(reason) : muted(NONE)), 'wrap');
}

/**
 * @typedef {object} View
 * @property {string} explanation Shown if there are no messages.
 * @property {import('./table.js').Column[]} columns Those after the time, topic and payload.
 *
 * @param {{waiting: View, dead: View}} views
 */
export function backlogBrowser(signal, path, { waiting, dead }) {
  const content = h('div');
  let lifetime;

  function show(view) {
    lifetime?.abort();
    lifetime = new AbortController();
    const spec = view
      ? deadLetters(`${path}/dead-letters`, dead)
      : waitingMessages(`${path}/messages`, waiting);
    const shown = AbortSignal.any([signal, lifetime.signal]);
    content.replaceChildren(list(shown, { ...spec, items: 'messages', key: ({ id }) => id }));
  }

  function select(view) {
    setParams({ view, from: '' });
    show(view);
  }

  show(param('view'));
  return [h('div', segmented('Messages to show', VIEWS, param('view'), select)), content];
}

function waitingMessages(path, { explanation, columns }) {
  return {
    label: 'Waiting messages',
    path,
    empty: ['No waiting messages', explanation, 'queue'],
    columns: [...COLUMNS, ...columns, actionsColumn(viewButton)],
  };
}

function deadLetters(path, { explanation, columns }) {
  return {
    label: 'Dead letters',
    path,
    empty: ['No dead letters', explanation, 'good'],
    above: ({ total }) => total > 0 && isAdmin() && bulkActions(path, total),
    columns: [
      ...COLUMNS,
      ...columns,
      actionsColumn((message) => [viewButton(message), isAdmin() && rowActions(path, message)]),
    ],
  };
}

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

function rowActions(path, { id, topic }) {
  const subject = ['the dead letter on ', mono(topic)];
  return [
    button('Retry', () => retry(`${path}/${id}`, subject), { kind: 'quiet', admin: true }),
    removeButton('Purge', () => purge(`${path}/${id}`, subject)),
  ];
}

function retry(path, subject) {
  formDialog({
    title: 'Retry dead letters',
    text: ['Deliver ', subject, ' again?'],
    action: 'Retry',
    submit: () => api.post(`${path}/retry`),
    done: (result) => toast(`Retrying ${plural(result.count, 'dead letter')}`),
  });
}

function purge(path, subject) {
  confirmDialog({
    title: 'Purge dead letters',
    text: ['Delete ', subject, '? This cannot be undone.'],
    action: 'Purge',
    submit: () => api.delete(path),
    done: (result) => toast(`Purged ${plural(result.count, 'dead letter')}`),
  });
}
