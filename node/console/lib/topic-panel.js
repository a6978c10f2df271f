/** The topic that is selected in the tree: its plot, its latest value and its retained message. */

import { present } from './assert.js';
import { createChart } from './chart.js';
import {
  card,
  clientLink,
  emptyState,
  errorNotice,
  inline,
  link,
  muted,
  untrusted,
} from './components.js';
import { descendant, h, patch } from './dom.js';
import { field, selectOptions } from './form.js';
import { NONE, ago, bytes, isNumber, plural, printable, printableName } from './format.js';
import { userName } from './mqtt.js';
import { createPayloadViewer } from './payload.js';
import { Resource, orNull } from './resource.js';
import { param, setParams } from './router.js';
import { api, isAdmin } from './session.js';
import { tableFooter } from './table.js';
import { MAX_FIELDS, mergeSamples, storedValues, tracedValues } from './topic-values.js';

/** @import { Series } from './chart.js' */
/** @import { Child } from './dom.js' */
/** @import { StoredValues, TopicMessage, TracedValues, ValueSample } from './topic-values.js' */

const MIN_RANGE_MS = 60_000;
/** Two times of one message differ by at most this much. */
const SAME_MESSAGE_MS = 2000;
const SIGNIFICANT_DIGITS = 10;
/** Fields that make a dull first plot, because they only count up. */
const COUNTER_FIELD = /^(ts|time|timestamp|seq|sequence|id)(_\w+)?$/i;

/**
 * @param {string} topic
 * @param {Resource<Api.TopicTree>} tree
 *   Has the beginning of a message from before the topic was selected.
 * @param {AbortSignal} signal
 */
export function topicPanel(topic, tree, signal) {
  const traced = tracedValues(topic, signal);
  const stored = storedValues(topic, signal);
  /** @param {AbortSignal} request */
  const loadRetained = (request) => orNull(api.get('retained/message', { topic }, request));
  const retained = new Resource(signal, loadRetained);
  const heading = h('div.card');
  const plot = createPlot(signal);
  const pause = field('pause', 'Pause', { type: 'checkbox', onchange: render });
  const latestCard = createMessageCard('Latest value', pause);
  const retainedCard = createMessageCard('Retained message');
  const absence = isAdmin()
    ? 'Waiting for the next message'
    : 'A viewer sees only stored and retained payloads';

  function render() {
    const error = traced.error ?? stored.error ?? retained.error;
    patch(heading, topicHeading(topic), error && errorNotice(error));
    if (descendant(pause, 'input').checked) return;
    const latest = traced.data?.latest ?? newer(stored.data?.latest, preview(tree, topic));
    latestCard.show(latest, latestFacts, absence);
    retainedCard.show(retained.data, retainedFacts, retained.data === null ? 'None' : 'Not loaded');
    plot.show(stored.data, traced.data);
  }

  for (const source of [traced, stored, retained]) source.subscribe(render, signal);
  return [heading, plot.element, latestCard.element, retainedCard.element];
}

/**
 * Prefers the stored message, which is complete, unless the previewed one is clearly later.
 *
 * @param {Maybe<TopicMessage>} stored
 * @param {Maybe<TopicMessage>} previewed
 */
function newer(stored, previewed) {
  if (!stored || !previewed) return stored ?? previewed;
  return previewed.time_ms > stored.time_ms + SAME_MESSAGE_MS ? previewed : stored;
}

/** @param {string} topic */
function topicHeading(topic) {
  return h(
    'header.card-header',
    h('h2', h('bdi.mono', { dir: 'ltr' }, printableName(topic, 1000))),
    inline(
      link('/subscribers', { topic }, 'Who receives'),
      isAdmin() && [link('/trace', { topic }, 'Trace'), link('/publish', { topic }, 'Publish')],
    ),
  );
}

/**
 * @param {Resource<Api.TopicTree>} resource
 * @param {string} topic
 */
function preview({ data, loadedAt }, topic) {
  const last = data?.branches.find(({ path }) => path === topic)?.last;
  return last?.payload && { payload: last.payload, time_ms: loadedAt - last.age_ms };
}

/** @param {TopicMessage} message */
function latestFacts({ time_ms: time, client, payload }) {
  return [`${bytes(payload.size)} · `, client && [clientLink(client), ' · '], ago(time)];
}

/** @param {Api.RetainedMessage} message */
function retainedFacts({ qos, user, payload, expires }) {
  const expiry = expires && ` · expires ${ago(expires)}`;
  return [`${bytes(payload.size)} · QoS ${qos} · `, userName(user), expiry];
}

/**
 * @param {string} title
 * @param {Child} [actions]
 */
function createMessageCard(title, actions) {
  const viewer = createPayloadViewer();
  const footer = h('div');

  /**
   * @template {{payload: Api.Payload}} M
   * @param {Maybe<M>} message
   * @param {(message: M) => Child} describe
   * @param {string} absence
   */
  function showMessage(message, describe, absence) {
    viewer.element.hidden = !message;
    if (message) viewer.show(message.payload);
    patch(footer, message ? tableFooter(h('p', describe(message))) : emptyState(absence));
  }
  return { element: card({ title, actions }, viewer.element, footer), show: showMessage };
}

/** @param {AbortSignal} signal */
function createPlot(signal) {
  const picker = field('field', 'Field', { options: [], onchange });
  const select = descendant(picker, 'select');
  /** @type {Series<ValueSample>[]} */
  const series = [{ label: 'Value', value: (sample) => sample.fields.get(select.value) }];
  const spec = { title: 'Plot', actions: picker, format: formatValue, isFitted: true, series };
  const chart = createChart(spec, signal);
  const footer = tableFooter();
  chart.element.append(footer);
  // Names are only added, so that the list does not change under the pointer.
  /** @type {Set<string>} */
  const names = new Set();
  /** @type {Parameters<typeof show>} */
  let sources = [];

  function onchange() {
    setParams({ field: select.value });
    show(...sources);
  }

  /** @param {ValueSample[]} samples */
  function offerFields(samples) {
    const known = names.size;
    for (const name of samples.flatMap(({ fields }) => [...fields.keys()])) {
      if (names.size < MAX_FIELDS) names.add(name);
    }
    if (names.size === known) return;
    const readings = [...names].filter((name) => !COUNTER_FIELD.test(name));
    const preferences = [param('field'), select.value, ...readings, ...names];
    patch(select, selectOptions([...names].map((name) => [name, printable(name, 60)])));
    select.value = present(preferences.find((name) => names.has(name)));
  }

  /**
   * @param {?StoredValues} [stored]
   * @param {?TracedValues} [traced]
   */
  function show(stored, traced) {
    sources = [stored, traced];
    const all = mergeSamples(stored, traced);
    offerFields(all);
    chart.element.hidden = names.size === 0;
    const samples = all.filter(({ fields }) => fields.has(select.value));
    const spanMs = samples.length > 0 ? present(samples.at(-1)).time_ms - samples[0].time_ms : 0;
    chart.update(samples, Math.max(spanMs, MIN_RANGE_MS));
    patch(
      footer,
      h('p', plural(samples.length, 'value'), historyNote(stored)),
      traced?.hasGaps && muted('Some messages were skipped.'),
    );
  }
  return { element: chart.element, show };
}

/** @param {?StoredValues} [stored] */
function historyNote(stored) {
  if (stored === undefined) return null;
  if (stored === null) return ['. A ', link('/streams', {}, 'stream'), ' would add their history.'];
  const { name } = stored.stream;
  return [', with history from the stream ', link('/stream', { name }, untrusted(name))];
}

/** @param {Maybe<number>} value */
function formatValue(value) {
  if (Number.isSafeInteger(value)) return String(value);
  return isNumber(value) ? String(Number(value.toPrecision(SIGNIFICANT_DIGITS))) : NONE;
}
