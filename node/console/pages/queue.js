import { linkButton, mono, muted, prose, relativeTime } from '../lib/components.js';
import { confirmDialog, formDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { button, removeButton, segmented } from '../lib/form.js';
import { NONE, count, plural } from '../lib/format.js';
import { CONTENT_COLUMNS, viewButton } from '../lib/messages.js';
import { objectPage } from '../lib/objects.js';
import { param, setParams } from '../lib/router.js';
import { api, isAdmin } from '../lib/session.js';
import { actionsColumn, column, countColumn, list } from '../lib/table.js';
import { toast } from '../lib/toast.js';

const VIEWS = [
  ['', 'Waiting'],
  ['dead-letters', 'Dead letters'],
];

const COLUMNS = [
  column('Stored', (message) => relativeTime(message.time)),
  ...CONTENT_COLUMNS,
  countColumn('Failed attempts', (message) => message.attempts),
  column('Last failure', ({ reason }) => (reason ? prose(reason) : muted(NONE)), 'wrap'),
];

export function queuePage(signal) {
  return objectPage(signal, {
    kind: 'queue',
    actions: ({ name }) =>
      linkButton('Show consumers', 'chip', '/subscribers', { filter: `$queue/${name}` }),
    tile: ({ stats, delivery }) => ({
      label: 'Dead letters',
      value: count(stats.dead_letters),
      detail: `after ${plural(delivery.max_attempts, 'failed attempt')}`,
    }),
    examples: (name) => [
      [
        'Subscribe with QoS 1, and send the PUBACK when the work is done. A timeout or a PUBACK with an error fails the attempt.',
        `$queue/${name}`,
      ],
      [
        'Try it. This removes the messages that it prints.',
        `mosquitto_sub -q 1 -t '$queue/${name}'`,
      ],
    ],
    browser: (path) => messageBrowser(signal, path),
  });
}

function messageBrowser(signal, path) {
  const content = h('div');
  let lifetime;

  function show(view) {
    lifetime?.abort();
    lifetime = new AbortController();
    const spec = view ? deadLetters(`${path}/dead-letters`) : waitingMessages(`${path}/messages`);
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

function waitingMessages(path) {
  return {
    label: 'Waiting messages',
    path,
    empty: [
      'No waiting messages',
      'A message is listed here until a consumer acknowledges it.',
      'queue',
    ],
    columns: [
      ...COLUMNS,
      column('Retry due', (message) => relativeTime(message.due)),
      actionsColumn(viewButton),
    ],
  };
}

function deadLetters(path) {
  return {
    label: 'Dead letters',
    path,
    empty: ['No dead letters', 'A message that fails every attempt is kept here.', 'good'],
    above: ({ total }) => total > 0 && isAdmin() && bulkActions(path, total),
    columns: [
      ...COLUMNS,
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
