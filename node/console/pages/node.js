import {
  forceLeaveButton,
  isCore,
  nodeProblems,
  nodeStateBadge,
  topology,
} from '../lib/cluster.js';
import {
  card,
  emptyState,
  facts,
  inline,
  linkButton,
  mono,
  muted,
  nodeLink,
  notice,
  prose,
  tiles,
  untrusted,
} from '../lib/components.js';
import { h, patch } from '../lib/dom.js';
import { drainButtons, drainLabel, drainProgress } from '../lib/drain.js';
import { bytes, capitalise, count, duration, humanise, milliseconds } from '../lib/format.js';
import { describeDisconnect } from '../lib/mqtt.js';
import { live } from '../lib/resource.js';
import { param } from '../lib/router.js';
import { column, countColumn, table } from '../lib/table.js';

/** @import { Column, Empty, TableSpec } from '../lib/table.js' */

/** @type {TableSpec<Api.ListenerInfo>} */
const LISTENERS = {
  label: 'Listeners',
  empty: ['No listeners'],
  columns: [
    column('Name', (listener) => untrusted(listener.name)),
    column('Address', (listener) => mono(listener.address)),
    countColumn('Open', (listener) => listener.connections),
  ],
};

/** @param {AbortSignal} signal */
export function nodePage(signal) {
  const name = param('name');
  /** @param {Api.Topology} [cluster] */
  const find = (cluster) => cluster?.nodes.find((node) => node.name === name);
  const actions = h('div.buttons');
  topology.subscribe(({ data }) => patch(actions, nodeActions(find(data))), signal);

  /** @param {Api.Topology} cluster */
  function render(cluster) {
    const node = find(cluster);
    if (node) return h('div.stack', nodeView(node));
    return h(
      'div.card',
      emptyState('No such node', 'It is not a member of this cluster.', 'server'),
    );
  }
  return { actions, content: live(topology, signal, render) };
}

/** @param {Api.TopologyNode} [node] */
function nodeActions(node) {
  if (!node) return null;
  return [
    node.details?.broker && linkButton('Show clients', 'chip', '/clients', { node: node.name }),
    node.details && linkButton('Show configuration', 'sliders', '/config', { node: node.name }),
    drainButtons(node),
    forceLeaveButton(node, 'danger'),
  ];
}

/** @param {Api.TopologyNode} node */
function nodeView(node) {
  const { details } = node;
  if (!details) {
    const advice = 'Restart it, or force it to leave if it is lost for good.';
    return [notice('bad', 'The node does not respond', advice), membership(node)];
  }
  const { broker } = details;
  return [
    details.drain && notice('warn', drainLabel(node), drainProgress(details.drain)),
    nodeProblems(node).map((problem) => notice('warn', prose(problem))),
    configNotices(details),
    details.degraded_links.map(linkNotice),
    broker && brokerFigures(broker),
    h('div.columns', membership(node), processCard(node, details)),
    broker &&
      h(
        'div.columns',
        card({ title: 'Listeners' }, table(LISTENERS, broker.listeners)),
        counters('Disconnects', broker.disconnects, (reason) => describeDisconnect(reason).label),
        counters('Dropped messages', broker.dropped, humanise),
      ),
  ];
}

/** @param {Api.NodeDetails} details */
function configNotices({ config_problems: problems = [], needs_restart: keys = [] }) {
  return [
    problems.map((problem) =>
      notice('warn', 'Part of the configuration is not in force', prose(problem)),
    ),
    keys.length > 0 && notice('warn', 'Changes to its file need a restart', inline(keys.map(mono))),
  ];
}

/** @param {Api.DegradedLink} link */
function linkNotice({ to, state }) {
  return state === 'broken'
    ? notice('bad', ['The link to ', nodeLink(to), ' is broken'], 'Nothing gets through.')
    : notice('warn', ['The link to ', nodeLink(to), ' is relayed'], 'It goes through a core.');
}

/** @param {Api.TopologyNode} node */
function membership(node) {
  const { details } = node;
  return card(
    { title: 'Membership' },
    facts([
      ['State', nodeStateBadge(node)],
      ['Roles', capitalise(node.roles.join(', '))],
      node.zone && ['Zone', node.zone],
      ['Marked as', node.marked_up ? 'Up' : 'Down'],
      details?.follows && node.state !== 'leader' && ['Follows', nodeLink(details.follows)],
      details && isCore(node) && ['Raft term', count(details.term)],
      details && ['Revision', [count(details.revision), muted(` (lag ${count(node.lag)})`)]],
      ['Address', mono(node.address)],
      ['Node ID', mono(node.id)],
    ]),
  );
}

/**
 * @param {Api.TopologyNode} node
 * @param {Api.NodeDetails} details
 */
function processCard({ version }, details) {
  const limit = details.memory_limit_bytes;
  return card(
    { title: 'Process' },
    facts([
      ['Version', untrusted(version)],
      ['Uptime', duration(details.uptime_s)],
      ['CPU time', duration(details.cpu_seconds)],
      ['Memory', bytes(details.memory_bytes)],
      ['Memory limit', limit === null ? muted('None') : bytes(limit)],
      ['Lease left', milliseconds(details.lease_left_ms)],
    ]),
  );
}

/** @param {Api.BrokerDetails} broker */
function brokerFigures(broker) {
  /**
   * @param {string} label
   * @param {number} value
   */
  const total = (label, value) => ({ label, value: count(value), detail: 'Since the start' });
  return tiles([
    { label: 'Connected clients', value: count(broker.clients), detail: 'On this node' },
    { label: 'Sessions', value: count(broker.sessions), detail: 'Connected or offline' },
    { label: 'Subscriptions', value: count(broker.subscriptions), detail: 'Of those sessions' },
    total('Connects', broker.connects),
    total('Published', broker.published),
    total('Delivered', broker.delivered),
  ]);
}

/**
 * @param {string} title
 * @param {Record<string, number>} byReason
 * @param {(reason: string) => string} describe
 */
function counters(title, byReason, describe) {
  const rows = Object.entries(byReason).filter(([, total]) => total > 0);
  /** @type {Column<[string, number]>[]} */
  const columns = [
    column('Reason', ([reason]) => describe(reason)),
    countColumn('Total', ([, total]) => total),
  ];
  /** @type {Empty} */
  const empty = ['None since the start', null, 'good'];
  return card({ title }, table({ label: title, columns, empty }, rows));
}
