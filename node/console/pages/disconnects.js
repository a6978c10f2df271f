import { absoluteTime, clientLink, mono, unreachableNotice, untrusted } from '../lib/components.js';
import { reasonColumn } from '../lib/mqtt.js';
import { column, list, searchField } from '../lib/table.js';

export function disconnectsPage(signal) {
  return {
    description: 'The most recent connections that ended, and why.',
    content: list(signal, {
      label: 'Disconnects',
      path: 'disconnects',
      items: 'disconnects',
      limit: 100,
      key: ({ epoch, client }) => `${epoch} ${client}`,
      filters: [searchField('Exact client ID', 'client', 'Client ID')],
      above: ({ unreachable }) => unreachableNotice(unreachable),
      empty: [
        'No recent disconnects',
        'Each node remembers its latest ones until it restarts.',
        'unplug',
      ],
      columns: [
        column('Time', (disconnect) => absoluteTime(disconnect.time)),
        column('Client ID', (disconnect) => clientLink(disconnect.client)),
        reasonColumn,
        column('Node', (disconnect) => untrusted(disconnect.node)),
        column('Address', (disconnect) => mono(disconnect.address)),
      ],
    }),
  };
}
