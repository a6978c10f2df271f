import { connectorPage } from '../lib/connectors.js';

export function sourcePage(signal) {
  return connectorPage(signal, {
    kind: 'source',
    counters: { delivered: 'Published', skipped: 'Skipped', rejected: 'Discarded' },
  });
}
