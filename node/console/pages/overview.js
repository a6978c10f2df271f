import { alarmList } from '../lib/alarms.js';
import { createChart } from '../lib/chart.js';
import { describeTolerance, isCore, isDown, isReplicant, topology } from '../lib/cluster.js';
import { facts, link, nodeLink, tiles } from '../lib/components.js';
import { h, patch } from '../lib/dom.js';
import { segmented } from '../lib/form.js';
import { bytes, compact, count, milliseconds, plural } from '../lib/format.js';
import { alarms, health, onHealthChange, stats } from '../lib/health.js';
import { icon } from '../lib/icons.js';
import { live, resourceView } from '../lib/resource.js';
import { param, setParams } from '../lib/router.js';

/** @import { Series } from '../lib/chart.js' */
/** @import { Choice } from '../lib/form.js' */

/**
 * The fields of a sample that hold a `V`.
 *
 * @template V
 * @typedef {keyof {[K in keyof Api.Sample as Api.Sample[K] extends Maybe<V> ? K : never]: K}} Metric
 */

/** @type {Choice[]} */
const RANGES = [
  ['5', '5 min'],
  ['15', '15 min'],
  ['60', '1 h'],
];

/**
 * @param {string} label
 * @param {Metric<number>} name
 * @returns {Series<Api.Sample>}
 */
const series = (label, name) => ({ label, value: (sample) => sample[name] });
/**
 * @param {Metric<Api.Latency>} name
 * @returns {Series<Api.Sample>[]}
 */
const percentiles = (name) => [
  { label: 'p50', value: (sample) => sample[name]?.p50_ms },
  { label: 'p99', value: (sample) => sample[name]?.p99_ms },
];

const CHARTS = [
  {
    title: 'Message rate',
    note: 'Messages per second',
    format: compact,
    series: [series('Published', 'publish_rate'), series('Delivered', 'delivery_rate')],
  },
  {
    title: 'Connections',
    note: 'On all nodes',
    format: compact,
    series: [series('Clients', 'clients'), series('Subscriptions', 'subscriptions')],
  },
  {
    title: 'Publish latency',
    note: 'From PUBLISH to its ack',
    format: milliseconds,
    minScale: 0.1,
    series: percentiles('puback_latency'),
  },
  {
    title: 'Backlog',
    note: 'Waiting for sessions and groups',
    format: compact,
    series: [series('Messages', 'backlog')],
  },
  {
    title: 'Drops and disconnects',
    note: 'Per second',
    format: compact,
    minScale: 1,
    series: [series('Dropped messages', 'drop_rate'), series('Disconnects', 'disconnect_rate')],
  },
  {
    title: 'Commit latency',
    note: 'To commit a Raft entry',
    format: milliseconds,
    minScale: 0.1,
    series: percentiles('commit_latency'),
  },
];

/** @param {AbortSignal} signal */
export function overviewPage(signal) {
  const summary = h('section', { 'aria-label': 'Health' });
  const charts = CHARTS.map((spec) => createChart(spec, signal));
  let [minutes] = RANGES.find(([value]) => value === param('range')) ?? RANGES[0];

  function drawCharts() {
    if (!stats.data) return;
    const { samples, interval_ms: intervalMs } = stats.data;
    charts.forEach((chart) => chart.update(samples, Number(minutes) * 60_000, intervalMs));
  }

  /** @param {string} range */
  function selectRange(range) {
    minutes = range;
    setParams({ range });
    drawCharts();
  }

  onHealthChange(() => patch(summary, resourceView(topology, healthSummary)), signal);
  stats.subscribe(drawCharts, signal);
  return {
    actions: segmented('Time range', RANGES, minutes, selectRange),
    content: [
      h(
        'div.card',
        summary,
        h('section.alarms', { 'aria-label': 'Alarms' }, live(alarms, signal, alarmList)),
      ),
      live(stats, signal, ({ samples }) => keyFigures(samples.at(-1) ?? {})),
      h(
        'div.charts',
        charts.map((chart) => chart.element),
      ),
    ],
  };
}

/** @param {Api.Topology} cluster */
function healthSummary(cluster) {
  const { label, tone, cause } = health(cluster);
  const { nodes, quorum, shards } = cluster;
  /** @param {Api.TopologyNode[]} members */
  const up = (members) =>
    `${members.filter((node) => !isDown(node)).length} of ${members.length} up`;
  const replicants = nodes.filter(isReplicant);
  const led = shards.filter((shard) => shard.leader);
  return h(
    'div.health',
    h(
      'div.verdict',
      { class: tone },
      icon(tone),
      h('div', h('h2', label), cause && h('p', cause), link('/cluster', {}, 'Show topology')),
    ),
    facts([
      ['Leader', cluster.leader ? nodeLink(cluster.leader) : 'None'],
      ['Quorum', `${quorum.alive} of ${quorum.voters}, ${quorum.needed} needed`],
      cluster.survives && ['Survives', describeTolerance(cluster.survives)],
      ['Cores', up(nodes.filter(isCore))],
      ['Replicants', up(replicants)],
      ['Shards', `${led.length} of ${shards.length} available`],
    ]),
  );
}

/** @param {Partial<Api.Sample>} sample */
function keyFigures(sample) {
  /** @param {number} [value] */
  const rate = (value) => [(value ?? 0) < 100 ? compact(value) : count(value), h('small', '/s')];
  return tiles([
    {
      label: 'Connected clients',
      value: count(sample.clients),
      detail: plural(sample.subscriptions, 'subscription'),
    },
    {
      label: 'Published',
      value: rate(sample.publish_rate),
      detail: `p99 ${milliseconds(sample.puback_latency?.p99_ms)} to ack`,
    },
    {
      label: 'Delivered',
      value: rate(sample.delivery_rate),
      detail: `${compact(sample.drop_rate)}/s dropped`,
    },
    {
      label: 'Persistent sessions',
      value: count(sample.persistent_sessions),
      detail: link('/sessions', {}, 'Show sessions'),
    },
    {
      label: 'Backlog',
      value: count(sample.backlog),
      detail: `${bytes(sample.backlog_bytes)}, log ${bytes(sample.log_bytes)}`,
    },
    {
      label: 'Retained messages',
      value: count(sample.retained),
      detail: link('/retained', {}, 'Show messages'),
    },
  ]);
}
