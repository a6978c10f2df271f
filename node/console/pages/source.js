import { deadLetterBrowser, reasonColumn } from '../lib/backlog.js';
import { connectorPage } from '../lib/connectors.js';

/** @param {AbortSignal} signal */
export function sourcePage(signal) {
  return connectorPage(signal, {
    kind: 'source',
    counters: { delivered: 'Published', skipped: 'Skipped', rejected: 'Rejected' },
    browser: (path) =>
      deadLetterBrowser(signal, `${path}/dead-letters`, {
        explanation: 'A message that the source cannot publish is kept here.',
        columns: [reasonColumn('Reason')],
      }),
  });
}
