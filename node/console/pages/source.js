import { connectorPage } from '../lib/connectors.js';

/** @param {AbortSignal} signal */
export function sourcePage(signal) {
  return connectorPage(signal, {
    kind: 'source',
    counters: { delivered: 'Published', skipped: 'Skipped', rejected: 'Discarded' },
  });
}
