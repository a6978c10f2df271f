import { objectListPage } from '../lib/objects.js';

/** @param {AbortSignal} signal */
export function streamsPage(signal) {
  return objectListPage(signal, {
    kind: 'stream',
    label: 'Streams',
    description: 'A stream keeps the messages of its topics, so that clients can replay them.',
    empty: [
      'No streams',
      'Create one to let late subscribers read what they have missed.',
      'layers',
    ],
  });
}
