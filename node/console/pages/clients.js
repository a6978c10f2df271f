import { nodeFilter } from '../lib/cluster.js';
import {
  clientLink,
  connectionStatus,
  linkButton,
  mono,
  relativeTime,
  status,
  untrusted,
} from '../lib/components.js';
import { formDialog } from '../lib/dialog.js';
import { button, field, removeButton } from '../lib/form.js';
import { confirmDrop, confirmKick, rateColumn, userName } from '../lib/mqtt.js';
import { href } from '../lib/router.js';
import { isConfined } from '../lib/session.js';
import {
  actionsColumn,
  column,
  countColumn,
  endpoint,
  filterField,
  list,
  paged,
  searchField,
} from '../lib/table.js';

/** @import { Choice } from '../lib/form.js' */

/** @type {Choice[]} */
const STATES = [
  ['', 'Any state'],
  ['true', 'Connected'],
  ['false', 'Offline'],
];

function diagnoseDialog() {
  formDialog({
    title: 'Diagnose a client',
    text: 'This also works for a client that is not listed because it cannot connect.',
    fields: field('id', 'Client ID', { required: true }),
    action: 'Diagnose',
    submit: ({ id }) => id,
    done: (id) => location.assign(href('/client', { id })),
  });
}

/** @param {AbortSignal} signal */
export function clientsPage(signal) {
  return {
    description:
      'The MQTT clients of all nodes. Open one to see why it does or does not get its messages.',
    actions: [
      button('Diagnose a client', diagnoseDialog),
      linkButton('Busiest and slowest', 'bars', '/traffic'),
    ],
    content: list(signal, paged(endpoint('clients'), 'clients'), {
      label: 'Clients',
      key: (client) => client.id,
      filters: [
        searchField('Client ID or user name'),
        !isConfined() &&
          nodeFilter(signal, 'All nodes', (node) => node.roles.includes('replicant')),
        filterField('connected', 'State', { options: STATES }),
      ].filter(Boolean),
      empty: ['No clients', 'Clients appear here as soon as they connect to any node.', 'chip'],
      columns: [
        column('Client ID', (client) => clientLink(client.id)),
        column('State', ({ session }) =>
          session ? connectionStatus(session.connected) : status('Unknown', 'warn'),
        ),
        column('User', ({ session }) => session && userName(session.user)),
        column('Node', (client) => untrusted(client.node)),
        column('Address', ({ session }) => mono(session?.address)),
        column('Since', ({ session }) => relativeTime(session?.since)),
        countColumn('Subs', ({ session }) => session?.subscriptions),
        rateColumn('Published', ({ session }) => session?.published),
        rateColumn('Delivered', ({ session }) => session?.delivered),
        countColumn('Queued', ({ session }) => session?.queued),
        actionsColumn(({ id, session }) =>
          session?.connected === false
            ? removeButton('Drop', () => confirmDrop(id))
            : removeButton('Kick', () => confirmKick(id)),
        ),
      ],
    }),
  };
}
