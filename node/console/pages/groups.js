import { badge, link, mono, nodeLinks, prose, untrusted } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { count, messageRate, plural } from '../lib/format.js';
import { backlogSize } from '../lib/mqtt.js';
import { api } from '../lib/session.js';
import { column, list, numberColumn, paged, searchField } from '../lib/table.js';

/** @import { ListQuery } from '../lib/table.js' */

const POLL_INTERVAL_MS = 3_000;

/** @param {AbortSignal} signal */
export function groupsPage(signal) {
  return {
    description:
      'Each message goes to one member of a group. Lag counts the messages that are waiting.',
    content: list(signal, paged(groupLoader(), 'groups'), {
      label: 'Shared groups',
      intervalMs: POLL_INTERVAL_MS,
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
        column(
          'Members',
          ({ filter, members }) => link('/subscribers', { filter }, plural(members, 'member')),
          'number',
          (group) => group.members,
        ),
        numberColumn('Delivered', (group) => group.rate, messageRate),
        column(
          'Lag',
          ({ stored, backlog, queued }) => (stored ? backlogSize(backlog) : count(queued)),
          'number',
          ({ stored, backlog, queued }) => (stored ? backlog?.messages : queued),
        ),
        column('Storage', ({ stored }) => (stored ? badge('Stored', 'info') : badge('In memory'))),
        column('Nodes', (group) => nodeLinks(group.nodes)),
      ],
    }),
  };
}

/** Returns a loader that adds each group's `rate` of deliveries since the previous request. */
function groupLoader() {
  /** @type {Map<string, number>} */
  let previousCounts = new Map();
  let previousTime = 0;

  /**
   * @param {ListQuery<'search'>} query
   * @param {AbortSignal} request
   */
  async function load(query, request) {
    const page = await api.get('groups', query, request);
    const now = performance.now();
    const seconds = (now - previousTime) / 1000;
    const groups = page.groups.map((group) => {
      const { filter, delivered = 0 } = group;
      const previous = previousCounts.get(filter);
      // The counter falls when a node's last member leaves.
      const rate = previous === undefined ? null : Math.max(delivered - previous, 0) / seconds;
      return { ...group, delivered, rate };
    });
    previousCounts = new Map(groups.map((group) => [group.filter, group.delivered]));
    previousTime = now;
    return { ...page, groups };
  }
  return load;
}
