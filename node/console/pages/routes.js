import { link, mono, nodeLinks } from '../lib/components.js';
import { column, endpoint, list, paged, searchField } from '../lib/table.js';

/** @param {AbortSignal} signal */
export function routesPage(signal) {
  return {
    description:
      'The topic filters that have subscribers, and where matching messages are forwarded.',
    content: list(signal, paged(endpoint('routes'), 'routes'), {
      label: 'Routes',
      key: (route) => route.filter,
      filters: [searchField('Part of a topic filter')],
      empty: ['No routes', 'A route appears when a client subscribes.', 'route'],
      columns: [
        column('Topic filter', ({ filter }) => link('/subscribers', { filter }, mono(filter))),
        column('Forwarded to', (route) => nodeLinks(route.nodes)),
      ],
    }),
  };
}
