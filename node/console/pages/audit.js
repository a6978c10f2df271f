import { absoluteTime, badge, mono, untrusted } from '../lib/components.js';
import { column, endpoint, list, paged } from '../lib/table.js';

/** @param {AbortSignal} signal */
export function auditPage(signal) {
  return {
    description: 'Every change made through the console, the CLI or the API, newest first.',
    content: list(signal, paged(endpoint('audit'), 'entries'), {
      label: 'Audit log',
      key: (entry) => entry.id,
      empty: ['No entries', 'No change has been made yet.', 'list'],
      columns: [
        column('Time', (entry) => absoluteTime(entry.time)),
        column('Actor', (entry) => untrusted(entry.actor)),
        column('Action', (entry) => badge(entry.action)),
        column('Target', (entry) => mono(entry.target), 'wrap'),
        column('Address', (entry) => mono(entry.address)),
        column('Node', (entry) => untrusted(entry.node)),
      ],
    }),
  };
}
