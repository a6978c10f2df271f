/** What the pages of sinks and sources share. */

import { present } from './assert.js';
import {
  absoluteTime,
  card,
  codeBlock,
  facts,
  failureReason,
  inline,
  mono,
  muted,
  nodeLinks,
  notice,
  prose,
  relativeTime,
} from './components.js';
import { editConnector, pauseOrResume } from './connector-dialogs.js';
import { optionLabel } from './connector-options.js';
import { h } from './dom.js';
import { button } from './form.js';
import { capitalise, count, plural } from './format.js';
import { OVERFLOW_LABELS } from './object-dialogs.js';
import { objectPage, statusBadges, statusNotices } from './objects.js';
import { partitionsCard, workerNodes } from './partitions.js';
import { publisherCards } from './publishers.js';
import { isAdmin } from './session.js';
import { editionsCard } from './sink-edits.js';
import { column } from './table.js';

/** @import { Fact } from './components.js' */
/** @import { Direction } from './connector-dialogs.js' */
/** @import { ObjectOf } from './object-dialogs.js' */
/** @import { ObjectPageSpec, ObjectView } from './objects.js' */
/** @import { Column } from './table.js' */

/**
 * The label of each counter of the worker.
 *
 * @typedef {Record<'delivered' | 'skipped' | 'rejected', string>} Counters
 */

const EXPLANATIONS = new Map([
  ['paused', 'Its messages wait until it is resumed.'],
  ['starting', 'It is connecting, or its node has not responded.'],
  ['failing', 'It retries until it succeeds. The last error below has the cause.'],
  ['lagging', 'A waiting message has reached the alarm age. Check the target.'],
  ['dead_letters', 'Messages were rejected. Fix the cause, then retry or purge them.'],
]);

/** @type {Column<Api.ObjectInfo>[]} */
export const LOCATION_COLUMNS = [
  column('URL', ({ connector }) => mono(connector?.url)),
  column('Node', (object) => nodeLinks(workerNodes(object), 1)),
];

/** @type {Column<Api.ObjectInfo>} */
export const LAST_ERROR_COLUMN = column('Last error', ({ connector }) =>
  relativeTime(connector?.worker?.last_error_at),
);

/**
 * The `objectPage` of a sink or source.
 *
 * @template {Direction} K
 * @param {AbortSignal} signal
 * @param {ObjectPageSpec<K> & {counters: Counters, figures?: ObjectView<K>}} spec
 */
export function connectorPage(signal, { counters, figures, actions, ...spec }) {
  return objectPage(signal, {
    ...spec,
    edit: editConnector,
    actions: (object) => [actions?.(object), isAdmin() && pauseButton(object)],
    summary: (object) => [
      statusNotices(object, EXPLANATIONS),
      object.connector?.warning &&
        notice('warn', 'Unsafe settings', prose(capitalise(object.connector.warning))),
      figures?.(object),
      publisherCards(object),
      partitionsCard(object),
      h('div.columns', activityCard(object, counters), settingsCard(object)),
      object.connector?.sql && card({ title: 'Rule' }, codeBlock(object.connector.sql)),
      editionsCard(object),
    ],
  });
}

/** @param {ObjectOf<Direction>} object */
function pauseButton(object) {
  const verb = object.connector?.paused ? 'resume' : 'pause';
  return button(capitalise(verb), () => pauseOrResume(object, verb), { admin: true });
}

/**
 * @param {Api.ObjectInfo} object
 * @param {Counters} counters
 */
function activityCard(object, counters) {
  const { worker } = present(object.connector);
  const nodes = workerNodes(object);
  return card(
    { title: 'Activity', note: 'The counts restart when it moves to another node' },
    facts([
      ['Status', statusBadges(object)],
      [nodes.length > 1 ? 'Nodes' : 'Node', nodeLinks(nodes, nodes.length)],
      [counters.delivered, count(worker?.delivered)],
      [counters.skipped, count(worker?.skipped)],
      [counters.rejected, count(worker?.rejected)],
      ['Failed attempts', count(worker?.failures)],
      object.kind === 'sink' && ['Requests in flight', count(worker?.in_flight)],
      object.kind === 'sink' && ['Concurrency limit', count(worker?.concurrency)],
      object.kind === 'sink' && ['Requests awaiting a retry', count(worker?.retrying)],
      ['Last error', lastError(worker)],
    ]),
  );
}

/** @param {Maybe<Api.WorkerInfo>} worker */
function lastError(worker) {
  if (!worker) return muted('Unknown');
  if (!worker.last_error) return muted('None');
  const error = h('p.last-error', failureReason(worker.last_error));
  return [error, muted(relativeTime(worker.last_error_at))];
}

/** @param {Api.ObjectInfo} object */
function settingsCard(object) {
  const { topics, created } = object;
  const connector = present(object.connector);
  /** @type {Fact[]} */
  const options = Object.entries(connector.options).map(([name, value]) => [
    optionLabel(name),
    inline(firstLine(value)),
  ]);
  return card(
    { title: 'Settings' },
    facts([
      ['URL', mono(connector.url)],
      topics.length > 0 && ['Topic filters', inline(topics.map(mono))],
      object.all_tenants && ['Captures in', 'All tenants'],
      ...options,
      ...directionFacts(object),
      ['Created', absoluteTime(created)],
    ]),
  );
}

/** @param {string} text */
function firstLine(text) {
  const [first, ...rest] = text.trim().split(/\r?\n/);
  return [mono(first), rest.length > 0 && muted(`and ${plural(rest.length, 'more line')}`)];
}

/**
 * @param {Api.ObjectInfo} object
 * @returns {Fact[]}
 */
function directionFacts({ kind, name, overflow, max_age, connector }) {
  if (kind === 'source') return [['Publishes as', mono(`source:${name}`)]];
  if (connector?.stream)
    return [
      ['Reads the stream', mono(connector.stream)],
      ['Alarm age', prose(connector.alarm_age)],
    ];
  return [
    ['When full', OVERFLOW_LABELS[overflow]],
    ['Age limit', prose(max_age)],
    ['Alarm age', prose(present(connector).alarm_age)],
  ];
}
