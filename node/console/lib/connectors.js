/** What the pages of sinks and sources share. */

import {
  absoluteTime,
  card,
  codeBlock,
  facts,
  inline,
  mono,
  muted,
  nodeLink,
  prose,
  relativeTime,
} from './components.js';
import { editConnector, pauseOrResume } from './connector-dialogs.js';
import { optionLabel } from './connector-options.js';
import { h } from './dom.js';
import { button } from './form.js';
import { capitalise, count, plural } from './format.js';
import { OVERFLOW_LABELS } from './object-dialogs.js';
import { conditionNotice, objectPage, statusBadges } from './objects.js';
import { isAdmin } from './session.js';
import { column } from './table.js';

const EXPLANATIONS = new Map([
  ['paused', 'Its messages wait until it is resumed.'],
  ['starting', 'It is connecting, or its node has not responded.'],
  ['failing', 'It retries until it succeeds. The last error below has the cause.'],
  ['lagging', 'A waiting message has reached the alarm age. Check the target.'],
  [
    'dead_letters',
    'The rule or the target rejected messages. Fix the cause, then retry or purge them.',
  ],
]);

export const LOCATION_COLUMNS = [
  column('URL', ({ connector }) => mono(connector.url)),
  column('Node', ({ connector }) => nodeLink(connector.node)),
];

export const LAST_ERROR_COLUMN = column('Last error', ({ connector }) =>
  relativeTime(connector.worker?.last_error_at),
);

/**
 * The `objectPage` of a sink or source.
 *
 * @param {object} spec
 * @param {Object<string, string>} spec.counters The label of each counter of the worker.
 * @param {(object: *) => *} [spec.figures]
 */
export function connectorPage(signal, { counters, figures, actions, ...spec }) {
  return objectPage(signal, {
    ...spec,
    edit: editConnector,
    actions: (object) => [actions?.(object), isAdmin() && pauseButton(object)],
    summary: (object) => [
      object.status.map((condition) => conditionNotice(condition, EXPLANATIONS.get(condition))),
      figures?.(object),
      h('div.columns', activityCard(object, counters), settingsCard(object)),
      object.connector.sql && card({ title: 'Rule' }, codeBlock(object.connector.sql)),
    ],
  });
}

function pauseButton(object) {
  const verb = object.connector.paused ? 'resume' : 'pause';
  return button(capitalise(verb), () => pauseOrResume(object, verb), { admin: true });
}

function activityCard(object, counters) {
  const { node, worker } = object.connector;
  return card(
    { title: 'Activity', note: 'The counts restart when it moves to another node' },
    facts([
      ['Status', statusBadges(object)],
      ['Node', nodeLink(node)],
      ...Object.entries(counters).map(([key, label]) => [label, count(worker?.[key])]),
      ['Failed attempts', count(worker?.failures)],
      ['Last error', lastError(worker)],
    ]),
  );
}

function lastError(worker) {
  if (!worker) return muted('Unknown');
  if (!worker.last_error) return muted('None');
  return [h('p.last-error', prose(worker.last_error)), muted(relativeTime(worker.last_error_at))];
}

function settingsCard(object) {
  const { topics, connector, created } = object;
  const options = Object.entries(connector.options);
  return card(
    { title: 'Settings' },
    facts([
      ['URL', mono(connector.url)],
      topics.length > 0 && ['Topic filters', inline(topics.map(mono))],
      ...options.map(([name, value]) => [optionLabel(name), inline(firstLine(value))]),
      ...directionFacts(object),
      ['Created', absoluteTime(created)],
    ]),
  );
}

function firstLine(text) {
  const [first, ...rest] = text.trim().split(/\r?\n/);
  return [mono(first), rest.length > 0 && muted(`and ${plural(rest.length, 'more line')}`)];
}

function directionFacts({ kind, name, overflow, max_age, connector }) {
  if (kind === 'source') return [['Publishes as', mono(`source:${name}`)]];
  return [
    ['When full', OVERFLOW_LABELS[overflow]],
    ['Age limit', prose(max_age)],
    ['Alarm age', prose(connector.alarm_age)],
  ];
}
