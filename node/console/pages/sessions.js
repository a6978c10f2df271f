import {
  badge,
  clientLink,
  connectionStatus,
  link,
  mono,
  muted,
  nodeLink,
  relativeTime,
} from '../lib/components.js';
import { confirmDialog } from '../lib/dialog.js';
import { descendant } from '../lib/dom.js';
import { button, field, removeButton } from '../lib/form.js';
import { NONE, count } from '../lib/format.js';
import { backlogSize, confirmDrop, isGroup } from '../lib/mqtt.js';
import { api } from '../lib/session.js';
import {
  actionsColumn,
  column,
  countColumn,
  filterField,
  list,
  paged,
  searchField,
} from '../lib/table.js';
import { toast } from '../lib/toast.js';

/** @import { Choice } from '../lib/form.js' */
/** @import { ListQuery } from '../lib/table.js' */

/** @type {Choice[]} */
const ORDERS = [
  ['', 'Client ID'],
  ['backlog', 'Largest backlog'],
];

/** @param {AbortSignal} signal */
export function sessionsPage(signal) {
  const search = searchField('Client ID');
  const order = filterField('order', 'Sort by', { options: ORDERS });
  // The ranking by backlog cannot be searched.
  const updateSearch = () => {
    descendant(search, 'input').disabled = descendant(order, 'select').value === 'backlog';
  };
  order.addEventListener('input', updateSearch);
  updateSearch();

  return {
    description:
      'Persistent sessions outlive their node, and collect messages while the client is offline.',
    actions: button('Drop by user', dropByUser, { kind: 'danger', admin: true }),
    content: list(signal, paged(loadSessions, 'sessions'), {
      label: 'Sessions',
      key: (session) => session.client,
      filters: [search, order],
      empty: [
        'No persistent sessions',
        'A client gets one by connecting with a session expiry interval.',
      ],
      columns: [
        column('Client ID', ({ client }) =>
          isGroup(client)
            ? link('/subscribers', { filter: client }, mono(client))
            : clientLink(client),
        ),
        column('State', ({ client, node }) =>
          isGroup(client) ? badge('Shared group', 'info') : connectionStatus(node !== null),
        ),
        column('Node', (session) => nodeLink(session.node)),
        column('Expires', expiry),
        countColumn('Subs', (session) => session.subscriptions),
        column(
          'Backlog',
          (session) => backlogSize(session.backlog),
          'number',
          (session) => session.backlog?.messages,
        ),
        actionsColumn(
          ({ client }) => !isGroup(client) && removeButton('Drop', () => confirmDrop(client)),
        ),
      ],
    }),
  };
}

/**
 * @param {ListQuery<'search' | 'order'>} query
 * @param {AbortSignal} request
 */
function loadSessions({ order, ...query }, request) {
  return order === 'backlog'
    ? api.get('sessions/backlog', { limit: query.limit }, request)
    : api.get('sessions', query, request);
}

/** @param {Api.PersistentSessionInfo} session */
function expiry({ client, node, expires }) {
  // A group's time is only that of the next check for members.
  if (isGroup(client)) return muted('When unused');
  return relativeTime(expires, node === null ? 'Never' : NONE);
}

function dropByUser() {
  confirmDialog({
    title: 'Drop by user',
    text: 'Discards all persistent sessions of a user with their messages, and disconnects them.',
    fields: field('user', 'User', { required: true }),
    action: 'Drop sessions',
    submit: ({ user }, force) => api.delete('sessions', { user, force }),
    done: ({ dropped, complete }) =>
      toast(`Sessions dropped: ${count(dropped)}`, !complete && 'Some are still being deleted.'),
  });
}
