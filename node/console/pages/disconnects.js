import {
  absoluteTime,
  clientLink,
  mono,
  muted,
  unreachableNotice,
  untrusted,
} from '../lib/components.js';
import { reasonColumn } from '../lib/mqtt.js';
import { column, endpoint, list, searchField, singlePage } from '../lib/table.js';

/** @param {AbortSignal} signal */
export function disconnectsPage(signal) {
  return {
    description: 'The most recent connections that ended or were refused, and why.',
    content: list(signal, singlePage(endpoint('disconnects'), 'disconnects'), {
      label: 'Disconnects',
      limit: 100,
      key: ({ epoch, client, time, address }) => `${epoch} ${client} ${time} ${address}`,
      filters: [searchField('Exact client ID', 'client', 'Client ID')],
      above: ({ unreachable }) => unreachableNotice(unreachable),
      empty: [
        'No recent disconnects',
        'Each node remembers its latest ones until it restarts.',
        'unplug',
      ],
      columns: [
        column('Time', (disconnect) => absoluteTime(disconnect.time)),
        column('Client ID', ({ client }) => (client ? clientLink(client) : muted('Unknown'))),
        reasonColumn,
        column('Node', (disconnect) => untrusted(disconnect.node)),
        column('Address', (disconnect) => mono(disconnect.address)),
      ],
    }),
  };
}
