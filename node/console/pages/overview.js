import { createChart } from '../lib/chart.js';
import { health, isCore, isDown, topology } from '../lib/cluster.js';
import { facts, link, nodeLink, notice, prose, tiles } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { segmented } from '../lib/form.js';
import { bytes, capitalise, compact, count, milliseconds, plural } from '../lib/format.js';
import { icon } from '../lib/icons.js';
import { objectAlarmLinks } from '../lib/objects.js';
import { Resource, live } from '../lib/resource.js';
import { param, setParams } from '../lib/router.js';
import { api } from '../lib/session.js';

const POLL_INTERVAL_MS = 2_000;
const HISTORY_MS = 3_600_000;
const RANGES = [
  ['5', '5 min'],
  ['15', '15 min'],
  ['60', '1 h'],
];

const series = (label, name) => ({ label, value: (sample) => sample[name] });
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
    note: 'Messages in the message log',
    format: compact,
    series: [series('Stored', 'backlog')],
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

export function overviewPage(signal) {
  const loadAlarms = (request) => api.get('cluster/alarms', {}, request);
  const alarms = new Resource(signal, loadAlarms, 2 * POLL_INTERVAL_MS);
  const stats = new Resource(signal, statsLoader(), POLL_INTERVAL_MS);
  const charts = CHARTS.map((spec) => createChart(spec, signal));
  let [minutes] = RANGES.find(([value]) => value === param('range')) ?? RANGES[0];

  function drawCharts() {
    if (stats.data) charts.forEach((chart) => chart.update(stats.data, minutes * 60_000));
  }

  function selectRange(range) {
    minutes = range;
    setParams({ range });
    drawCharts();
  }

  stats.subscribe(drawCharts, signal);
  return {
    actions: segmented('Time range', RANGES, minutes, selectRange),
    content: [
      h(
        'div.card',
        h('section', { 'aria-label': 'Health' }, live(topology, signal, healthSummary)),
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

/** Returns a loader that requests only the samples that it does not have yet. */
function statsLoader() {
  let samples = [];
  return async (request) => {
    const newest = samples.at(-1)?.time_ms ?? 0;
    const stats = await api.get('cluster/stats', { after_ms: newest }, request);
    const kept = samples.filter((sample) => sample.time_ms > newest - HISTORY_MS);
    samples = [...kept, ...stats.samples];
    return { ...stats, samples };
  };
}

function healthSummary(cluster) {
  const { label, tone } = health(cluster);
  const { nodes, quorum, shards } = cluster;
  const up = (members) =>
    `${members.filter((node) => !isDown(node)).length} of ${members.length} up`;
  const replicants = nodes.filter((node) => node.roles.includes('replicant'));
  const led = shards.filter((shard) => shard.leader);
  return h(
    'div.health',
    h(
      'div.verdict',
      { class: tone },
      icon(tone),
      h('div', h('h2', label), link('/cluster', {}, 'Show topology')),
    ),
    facts([
      ['Leader', cluster.leader ? nodeLink(cluster.leader) : 'None'],
      ['Quorum', `${quorum.alive} of ${quorum.voters}, ${quorum.needed} needed`],
      ['Cores', up(nodes.filter(isCore))],
      ['Replicants', up(replicants)],
      ['Shards', `${led.length} of ${shards.length} available`],
    ]),
  );
}

function alarmList(alarms) {
  if (alarms.length === 0) return h('p.all-clear', icon('good'), 'No active alarms');
  return alarms.map(({ name, severity, summary, action, node }) => {
    const tone = severity === 'critical' ? 'bad' : 'warn';
    const title = [`${capitalise(severity)}: `, prose(summary)];
    return notice(
      tone,
      title,
      prose(action),
      node && [' ', link('/node', { name: node }, 'Show node')],
      objectAlarmLinks(name, summary).map((element) => [' ', element]),
    );
  });
}

function keyFigures(sample) {
  const rate = (value) => [value < 100 ? compact(value) : count(value), h('small', '/s')];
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
      detail: `${bytes(sample.backlog_bytes)} stored`,
    },
    {
      label: 'Retained messages',
      value: count(sample.retained),
      detail: link('/retained', {}, 'Browse topics'),
    },
  ]);
}
