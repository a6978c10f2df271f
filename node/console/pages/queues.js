import { objectListPage } from '../lib/objects.js';

/** @param {AbortSignal} signal */
export function queuesPage(signal) {
  return objectListPage(signal, {
    kind: 'queue',
    label: 'Queues',
    description: 'A queue keeps each message until one of its consumers acknowledges it.',
    empty: [
      'No queues',
      'Create one to share work between consumers, with retries and dead letters.',
      'queue',
    ],
  });
}
