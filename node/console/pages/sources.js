import { createConnector } from '../lib/connector-dialogs.js';
import { LAST_ERROR_COLUMN, LOCATION_COLUMNS } from '../lib/connectors.js';
import { DEAD_LETTERS_COLUMN, objectListPage } from '../lib/objects.js';
import { countColumn } from '../lib/table.js';

/** @param {AbortSignal} signal */
export function sourcesPage(signal) {
  return objectListPage(signal, {
    kind: 'source',
    label: 'Sources',
    description: 'A source publishes the messages of another system in this cluster.',
    empty: ['No sources', 'Create one to receive messages from Kafka or another broker.', 'source'],
    create: createConnector,
    columns: [
      ...LOCATION_COLUMNS,
      countColumn('Published', ({ connector }) => connector?.worker?.delivered),
      DEAD_LETTERS_COLUMN,
      LAST_ERROR_COLUMN,
    ],
  });
}
