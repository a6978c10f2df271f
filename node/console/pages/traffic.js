import { present } from '../lib/assert.js';
import { card, clientLink, link, mono, nodeLink, unreachableNotice } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { byteRate, messageRate } from '../lib/format.js';
import { rateColumn, userName } from '../lib/mqtt.js';
import { Resource, live } from '../lib/resource.js';
import { param } from '../lib/router.js';
import { api } from '../lib/session.js';
import { column, countColumn, filterBar, filterField, numberColumn, table } from '../lib/table.js';

/** @import { Child } from '../lib/dom.js' */
/** @import { Choice } from '../lib/form.js' */
/** @import { Column, TableSpec } from '../lib/table.js' */
/** @import { Query } from '../types.js' */

/**
 * @typedef {NonNullable<Query<'get', 'traffic/clients'>['by']>} Measure
 * @typedef {{name: string, rate: Api.Rate}} Ranked
 */

/** Shorter than the 10 s after which the nodes stop measuring. */
const TOPICS_INTERVAL_MS = 2_000;
const MIN_WATCH_MS = 3_000;
const LIMITS = ['10', '25', '100'];
/** @type {Choice<Measure>[]} */
const MEASURES = [
  ['published_messages', 'Messages published'],
  ['published_bytes', 'Bytes published'],
  ['delivered_messages', 'Messages delivered'],
  ['delivered_bytes', 'Bytes delivered'],
];

/** @type {TableSpec<Api.ClientInfo>} */
const SLOW_SUBSCRIBERS = {
  label: 'Slow subscribers',
  key: (client) => client.id,
  empty: ['No connected client is behind', null, 'good'],
  columns: [
    column('Client ID', (client) => clientLink(client.id)),
    countColumn('Queued', ({ session }) => session?.queued),
    countColumn('In flight', ({ session }) => session?.inflight),
    rateColumn('Delivered', ({ session }) => session?.delivered),
    column('User', ({ session }) => userName(session?.user)),
    column('Node', (client) => nodeLink(client.node)),
  ],
};

const limit = () => Number(param('limit') || LIMITS[0]);
const measure = () => (MEASURES.find(([by]) => by === param('by')) ?? MEASURES[0])[0];

/** @param {AbortSignal} signal */
export function trafficPage(signal) {
  /**
   * @param {Measure} by
   * @param {AbortSignal} request
   */
  const rankClients = (by, request) => api.get('traffic/clients', { by, limit: limit() }, request);
  /** @param {AbortSignal} request */
  const rankTopics = (request) => api.get('traffic/topics', { limit: limit() }, request);
  // Ranking clients scans all sessions, so these two adapt their interval to its cost.
  const busiest = new Resource(signal, (request) => rankClients(measure(), request));
  const slowest = new Resource(signal, (request) => rankClients('queued', request));
  const topics = new Resource(signal, rankTopics, TOPICS_INTERVAL_MS);
  const filters = [
    filterField('by', 'Rank clients by', { options: MEASURES }),
    filterField('limit', 'Show', { options: LIMITS.map((size) => [size, `Top ${size}`]) }),
  ];
  const requery = () => [busiest, slowest, topics].forEach((resource) => resource.requery());
  return {
    description: 'Where the load is, on all nodes. Rates are averages over the last 5 to 10 s.',
    content: [
      h('div.card', filterBar(filters, requery)),
      h(
        'div.rankings',
        card({ title: 'Busiest clients' }, live(busiest, signal, busiestClients)),
        card(
          { title: 'Busiest topics', note: 'By messages published' },
          live(topics, signal, busiestTopics),
        ),
      ),
      card(
        {
          title: 'Slow subscribers',
          note: 'Connected clients with the most waiting messages',
          actions: link('/sessions', { order: 'backlog' }, 'Show stored backlogs'),
        },
        live(slowest, signal, ({ clients, unreachable }) =>
          ranking(SLOW_SUBSCRIBERS, clients, unreachable),
        ),
      ),
    ],
  };
}

/** @param {Api.ClientRanking} ranking */
function busiestClients({ clients, unreachable }) {
  const direction = measure().startsWith('published') ? 'published' : 'delivered';
  const unit = measure().endsWith('bytes') ? 'bytes' : 'messages';
  const rows = clients.map(({ id, session }) => ({
    name: id,
    rate: present(session?.[direction]),
  }));
  /** @type {TableSpec<Ranked>} */
  const spec = {
    label: 'Busiest clients',
    key: (row) => row.name,
    empty: [`No messages are being ${direction}`, null, 'chip'],
    columns: rateColumns('Client ID', clientLink, rows[0], unit),
  };
  return ranking(spec, rows, unreachable);
}

/** @param {Api.TopicRanking} ranking */
function busiestTopics({ topics, watched_ms: watchedMs, unreachable }) {
  const rows = topics.map(({ topic, rate }) => ({ name: topic, rate }));
  /** @param {string} topic */
  const topicLink = (topic) => link('/topics', { topic }, mono(topic));
  const explanation = watchedMs < MIN_WATCH_MS ? 'Measuring…' : 'No topic stands out';
  /** @type {TableSpec<Ranked>} */
  const spec = {
    label: 'Busiest topics',
    key: (row) => row.name,
    empty: [explanation, null, 'pulse'],
    columns: rateColumns('Topic', topicLink, rows[0], 'messages'),
  };
  return ranking(spec, rows, unreachable);
}

/**
 * The first column has a bar, which compares a row's rate in `unit` with that of `busiest`.
 *
 * @param {string} title
 * @param {(name: string) => Child} nameLink
 * @param {Ranked} busiest
 * @param {keyof Api.Rate} unit
 * @returns {Column<Ranked>[]}
 */
function rateColumns(title, nameLink, busiest, unit) {
  /** @param {Ranked} ranked */
  function nameWithBar({ name, rate }) {
    const style = { width: `${(100 * rate[unit]) / busiest.rate[unit]}%` };
    return h('span.usage', nameLink(name), h('span.usage-bar.info', h('i', { style })));
  }
  return [
    column(title, nameWithBar),
    numberColumn('Messages', ({ rate }) => rate.messages, messageRate),
    numberColumn('Bytes', ({ rate }) => rate.bytes, byteRate),
  ];
}

/**
 * @template R
 * @param {TableSpec<R>} spec
 * @param {R[]} rows
 * @param {string[]} unreachable
 */
function ranking(spec, rows, unreachable) {
  const isPartial = rows.length >= limit();
  return [unreachableNotice(unreachable), table({ ...spec, isPartial }, rows)];
}
