import { isCore, stateBadge, topology } from '../lib/cluster.js';
import { badge, inline, muted, status } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { count, printable } from '../lib/format.js';
import { live } from '../lib/resource.js';
import { bytesColumn, column, countColumn, table } from '../lib/table.js';

/** @import { Column, Empty } from '../lib/table.js' */

/** @param {AbortSignal} signal */
export function shardsPage(signal) {
  return {
    description:
      'Stores messages for persistent sessions, shared groups, streams, queues and sinks. Each shard is a Raft group.',
    content: h('div.card', live(topology, signal, shardTable)),
  };
}

/** @param {Api.Topology} topology */
function shardTable({ shards, nodes }) {
  /**
   * @param {Api.ShardInfo} shard
   * @param {'term' | 'applied' | 'messages' | 'bytes'} name
   */
  const largest = (shard, name) => Math.max(...shard.replicas.map((replica) => replica[name]));
  /**
   * @param {Api.TopologyNode} node
   * @returns {Column<Api.ShardInfo>}
   */
  const replicaColumn = ({ name }) =>
    column(printable(name, 60), (shard) => {
      const replica = shard.replicas.find(({ node }) => node === name);
      if (!replica) return status('No response', 'bad');
      const lag = largest(shard, 'applied') - replica.applied;
      return inline(stateBadge(replica.state), lag > 0 && muted(`lag ${count(lag)}`));
    });
  /** @type {Column<Api.ShardInfo>[]} */
  const columns = [
    column('Shard', (shard) => h('strong', shard.shard)),
    column('Stores', (shard) =>
      shard.stores_objects ? 'Streams, queues, delayed' : 'Sessions, groups',
    ),
    column('State', (shard) =>
      shard.leader ? badge('Available', 'good') : badge('No leader', 'bad'),
    ),
    ...nodes.filter(isCore).map(replicaColumn),
    countColumn('Term', (shard) => largest(shard, 'term')),
    countColumn('Applied index', (shard) => largest(shard, 'applied')),
    countColumn('Messages', (shard) => largest(shard, 'messages')),
    bytesColumn('Size', (shard) => largest(shard, 'bytes')),
  ];
  /** @type {Empty} */
  const empty = ['No shards', 'No core has reported one.', 'database'];
  return table({ label: 'Shards', columns, empty, key: (shard) => shard.shard }, shards);
}
