import {
  forceLeaveButton,
  hasQuorum,
  isCore,
  isDown,
  nodeProblems,
  nodeStateBadge,
  topology,
} from '../lib/cluster.js';
import { badge, card, inline, nodeLink } from '../lib/components.js';
import { createDiagram } from '../lib/diagram.js';
import { h, patch } from '../lib/dom.js';
import { drainStatus } from '../lib/drain.js';
import { capitalise, count, duration, plural } from '../lib/format.js';
import { live } from '../lib/resource.js';
import {
  actionsColumn,
  bytesColumn,
  column,
  countColumn,
  numberColumn,
  table,
} from '../lib/table.js';

/** @import { Column, TableSpec } from '../lib/table.js' */

/** @type {TableSpec<Api.TopologyNode>} */
const NODES = {
  label: 'Nodes',
  key: (node) => node.name,
  empty: ['No members', 'This node has not joined a cluster.'],
  columns: [
    column('Node', (node) => nodeLink(node.name)),
    column('Roles', (node) => capitalise(node.roles.join(', '))),
    column('State', (node) => inline(nodeStateBadge(node), drainStatus(node), warnings(node))),
    column('Follows', (node) => nodeLink(node.state !== 'leader' && node.details?.follows)),
    countColumn('Revision', (node) => node.details?.revision),
    countColumn('Lag', (node) => node.lag),
    countColumn('Clients', (node) => node.details?.broker?.clients),
    bytesColumn('Memory', (node) => node.details?.memory_bytes),
    numberColumn('Uptime', (node) => node.details?.uptime_s, duration),
  ],
};

/** @param {AbortSignal} signal */
export function clusterPage(signal) {
  const consensus = h('div.buttons');
  topology.subscribe(({ data }) => patch(consensus, data && consensusBadges(data)), signal);
  return {
    description:
      'Cores agree on the cluster state through Raft. Replicants follow a core, and serve clients.',
    content: [
      card({ title: 'Consensus and replication', actions: consensus }, createDiagram(signal)),
      card({ title: 'Nodes' }, live(topology, signal, nodeTable)),
    ],
  };
}

/** @param {Api.Topology} cluster */
function consensusBadges(cluster) {
  const { alive, voters } = cluster.quorum;
  return [
    cluster.leader ? badge(`Term ${count(cluster.term)}`, 'info') : badge('No leader', 'bad'),
    badge(`${alive} of ${plural(voters, 'voter')}`, hasQuorum(cluster) ? 'good' : 'bad'),
  ];
}

/** @param {Api.Topology} topology */
function nodeTable({ nodes }) {
  /** @type {Column<Api.TopologyNode>} */
  const actions = actionsColumn((node) => forceLeaveButton(node, 'quiet danger'));
  /** @type {Column<Api.TopologyNode>} */
  const zone = column('Zone', (node) => node.zone);
  const columns = [...NODES.columns];
  if (nodes.some((node) => node.zone)) columns.splice(2, 0, zone);
  if (nodes.some(isDown)) columns.push(actions);
  return table(
    { ...NODES, columns },
    nodes.toSorted((a, b) => Number(isCore(b)) - Number(isCore(a))),
  );
}

/** @param {Api.TopologyNode} node */
function warnings(node) {
  const total = nodeProblems(node).length + (node.details?.degraded_links.length ?? 0);
  return total > 0 && badge(plural(total, 'warning'), 'warn');
}
