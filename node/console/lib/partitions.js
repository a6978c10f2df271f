/** The partitions of a queue or sink. */

import { card, nodeLink, status } from './components.js';
import { h } from './dom.js';
import { capitalise } from './format.js';
import { column, countColumn, table } from './table.js';

/** @import { Tone } from './components.js' */
/** @import { Column } from './table.js' */

/** @type {Record<Api.PartitionState, {tone: Tone, meaning: string}>} */
const STATES = {
  open: { tone: 'good', meaning: 'Takes and delivers messages' },
  held: { tone: 'warn', meaning: 'Takes messages, and waits for the closing partitions' },
  closing: { tone: 'info', meaning: 'Delivers its remaining messages' },
  drained: { tone: 'neutral', meaning: 'Keeps its dead letters' },
};

/** @param {Api.PartitionInfo} partition */
function stateBadge({ state }) {
  const { tone, meaning } = STATES[state];
  return h('span', { title: meaning }, status(capitalise(state), tone));
}

/**
 * The number of partitions that take new messages. Release 0.3 reports none, and has one.
 *
 * @param {Api.ObjectInfo} object
 */
export function partitionCount({ partitions = [] }) {
  return partitions.filter(({ state }) => state === 'open' || state === 'held').length || 1;
}

/**
 * The nodes that run the workers of a sink or source.
 *
 * @param {Api.ObjectInfo} object
 */
export function workerNodes({ connector, partitions = [] }) {
  const names = [connector?.node, ...partitions.map(({ node }) => node)];
  return [...new Set(names.filter((name) => typeof name === 'string'))];
}

/** @param {Api.ObjectInfo} object */
export function partitionsCard({ connector, partitions = [] }) {
  if (partitions.length <= 1) return null;
  /** @type {Column<Api.PartitionInfo>} */
  const nodeColumn = column('Node', ({ node }) => nodeLink(node));
  /** @type {Column<Api.PartitionInfo>[]} */
  const columns = [
    column('Partition', ({ number }) => h('strong', number)),
    column('State', stateBadge),
    column('Shard', ({ shard }) => `${shard}`),
    ...(connector ? [nodeColumn] : []),
    countColumn('Messages', ({ messages }) => messages),
  ];
  return card(
    { title: 'Partitions', note: "Each has its own publishers, chosen by the client ID's hash" },
    table(
      { label: 'Partitions', columns, empty: ['No partitions'], key: ({ number }) => number },
      partitions,
    ),
  );
}
