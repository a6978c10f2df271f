import { badge, link, mono, nodeLinks, prose, untrusted } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { plural } from '../lib/format.js';
import { column, list, searchField } from '../lib/table.js';

export function groupsPage(signal) {
  return {
    description: 'Each message for a shared subscription goes to one member of its group.',
    content: list(signal, {
      label: 'Shared groups',
      path: 'groups',
      items: 'groups',
      key: (group) => group.filter,
      filters: [searchField('Group name or topic filter')],
      empty: [
        'No shared groups',
        prose('Clients form one by subscribing to `$share/GROUP/FILTER`.'),
        'share',
      ],
      columns: [
        column('Group', ({ filter }) => h('strong', untrusted(filter.split('/')[1]))),
        column('Topic filter', ({ filter }) => mono(filter.split('/').slice(2).join('/'))),
        column('Members', ({ filter, members }) =>
          link('/subscribers', { filter }, plural(members, 'member')),
        ),
        column('Messages', ({ stored }) => (stored ? badge('Stored', 'info') : badge('In memory'))),
        column('Nodes', (group) => nodeLinks(group.nodes)),
      ],
    }),
  };
}
