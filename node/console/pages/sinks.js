import { createConnector } from '../lib/connector-dialogs.js';
import { LAST_ERROR_COLUMN, LOCATION_COLUMNS } from '../lib/connectors.js';
import { DEAD_LETTERS_COLUMN, OLDEST_COLUMN, objectListPage } from '../lib/objects.js';
import { countColumn } from '../lib/table.js';

/** @param {AbortSignal} signal */
export function sinksPage(signal) {
  return objectListPage(signal, {
    kind: 'sink',
    label: 'Sinks',
    description: 'A sink keeps each message until another system has accepted it.',
    empty: [
      'No sinks',
      'Create one to send messages to a webhook, PostgreSQL, Kafka or another broker.',
      'sink',
    ],
    create: createConnector,
    columns: [
      ...LOCATION_COLUMNS,
      countColumn('Lag', ({ stats }) => stats?.messages),
      OLDEST_COLUMN,
      DEAD_LETTERS_COLUMN,
      LAST_ERROR_COLUMN,
    ],
  });
}
