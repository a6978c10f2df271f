/** Creating, editing, pausing and resuming a sink or source. */

import { present } from './assert.js';
import { prose, untrusted } from './components.js';
import { OptionFields } from './connector-options.js';
import { formDialog } from './dialog.js';
import { h, patch } from './dom.js';
import { field, foldedFields, segmented, valuesOf } from './form.js';
import { capitalise } from './format.js';
import { ApiError, segment } from './http.js';
import {
  changedValues,
  defaultValues,
  formValues,
  limitFields,
  nameField,
  objectPath,
  partitionsField,
  showCreated,
  toSettings,
  topicsField,
} from './object-dialogs.js';
import { ruleField, selectMistake } from './rule-field.js';
import { api, currentTenant } from './session.js';
import { backlogFields } from './sink-edits.js';
import { hasTenants } from './tenant-selector.js';
import { toast } from './toast.js';

/** @import { Child } from './dom.js' */
/** @import { Choice } from './form.js' */
/** @import { Failure } from './http.js' */
/** @import { InitialValues, ObjectOf, SettingValues, Settings } from './object-dialogs.js' */

/** @typedef {'sink' | 'source'} Direction */
/** @typedef {SettingValues & {no_test: boolean, reprocess?: boolean, url: string}} FormValues */

/** @type {Choice<'topics' | 'rule'>[]} */
const SELECTIONS = [
  ['topics', 'By topic'],
  ['rule', 'By SQL rule'],
];

const START_HINT = 'earliest, latest, an offset, a time in RFC 3339 format, or an age such as 2h.';

const PARTITIONS_HINT =
  'Spreads its publishers over several shards and workers. A sink that reads a stream has one.';

const PAUSE_EFFECTS = {
  stream: 'Its messages wait in its stream, for as long as that keeps them.',
  sink: 'It keeps capturing messages up to its limits, even those that its rule will exclude.',
  source: 'Its messages wait on the other server, for as long as that keeps them.',
};

/** @param {Direction} kind */
export function createConnector(kind) {
  connectorDialog(kind, defaultValues(kind), {
    title: `Create ${kind}`,
    action: 'Create',
    send: ({ no_test, force }, settings) =>
      api.post(`${kind}s`, settings, { query: { no_test, force } }),
    done: (object, isAbandoned) => showCreated(present(object), isAbandoned),
  });
}

/** @param {ObjectOf<Direction>} object */
export function editConnector(object) {
  const { kind } = object;
  connectorDialog(kind, formValues(object), {
    title: `Edit ${kind}`,
    text: kind === 'sink' && 'Waiting messages keep the rule and templates that accepted them.',
    action: 'Save',
    send: ({ reprocess, ...query }, settings) =>
      reprocess
        ? api.patch(`sinks/${segment(object.name)}`, settings, { query: { ...query, reprocess } })
        : api.patch(objectPath(object), settings, { query }),
    done: `${capitalise(kind)} updated`,
  });
}

/** @param {ObjectOf<'sink'>} sink */
export function rewindSink(sink) {
  formDialog({
    title: 'Rewind sink',
    text: 'It delivers its stream from this position, with the same IDs and the current rule.',
    fields: field('from', 'Start', { required: true, hint: START_HINT }),
    action: 'Rewind',
    /**
     * @param {Api.RewindRequest} values
     * @param {boolean} force
     */
    submit: (values, force) => api.post(`${objectPath(sink)}/rewind`, values, { query: { force } }),
    done: 'Sink rewound',
  });
}

/**
 * @param {ObjectOf<Direction>} object
 * @param {'pause' | 'resume'} verb
 */
export function pauseOrResume(object, verb) {
  const { kind, name } = object;
  const action = capitalise(verb);
  formDialog({
    title: `${action} ${kind}`,
    text: [
      `${action} `,
      h('strong', untrusted(name)),
      '? ',
      verb === 'pause' && PAUSE_EFFECTS[object.connector?.stream ? 'stream' : kind],
    ],
    action,
    submit: () => api.post(`${objectPath(object)}/${verb}`),
    done: `${capitalise(kind)} ${verb}d`,
  });
}

/**
 * @param {Direction} kind
 * @param {InitialValues} initial
 * @param {object} spec
 * @param {string} spec.title
 * @param {Child} [spec.text]
 * @param {string} spec.action
 * @param {(query: {no_test: boolean, force: boolean, reprocess?: boolean}, settings: Settings) =>
 *   Promise<Api.ObjectInfo>} spec.send
 * @param {string | ((object: ?Api.ObjectInfo, isAbandoned: boolean) => void)} spec.done
 */
async function connectorDialog(kind, initial, { send, ...dialog }) {
  const systems = await loadSystems(kind);
  if (!systems) return;
  const options = new OptionFields(systems, initial);
  const rule = ruleField(initial.sql);
  const progress = h('p.hint', { role: 'status' });

  /** @param {FormValues} values */
  function changesIn({ no_test, reprocess, url, sql = '', ...values }) {
    /** @type {SettingValues} */
    const changes = changedValues({ ...values, url: url.trim(), sql }, initial);
    const changedOptions = options.changes(changes.url ?? undefined);
    // Even empty `options` would cause a connection test.
    if (Object.keys(changedOptions).length > 0) changes.options = changedOptions;
    return changes;
  }

  function preview() {
    const values = /** @type {FormValues} */ (valuesOf(present(progress.closest('form'))));
    const name = segment(present(initial.name));
    return api.post(`sinks/${name}/preview`, toSettings(changesIn(values)));
  }

  /**
   * @param {FormValues} values
   * @param {boolean} force
   */
  async function submit(values, force) {
    const { no_test, reprocess } = values;
    const changes = changesIn(values);
    if (Object.keys(changes).length === 0 && !reprocess) return null;

    const isTested = !no_test && ['url', 'sql', 'options'].some((key) => key in changes);
    patch(progress, isTested ? 'Testing the connection…' : 'Saving…');
    try {
      return await send({ no_test, force, reprocess }, toSettings(changes));
    } catch (error) {
      selectMistake(rule, error);
      if (error instanceof ApiError && error.hint?.includes('no_test'))
        error.hint = 'correct the settings, or select "Skip connection test"';
      throw error;
    } finally {
      patch(progress);
    }
  }

  const fields = [
    !initial.name && nameField(),
    field('url', 'URL', {
      required: true,
      value: initial.url,
      class: 'mono',
      hint: 'Its credentials and query become options. Secrets are never shown again.',
      oninput: ({ target }) => options.show(target.value),
    }),
    options.element,
    kind === 'sink' ? sinkFields(initial, rule) : sourceFields(initial),
    kind === 'sink' && initial.name && backlogFields(preview),
    field('no_test', 'Skip connection test', {
      type: 'checkbox',
      hint: 'Saves the settings even if the server is down. The test can take 10 seconds.',
    }),
    progress,
  ];
  formDialog({ ...dialog, wide: true, fields, submit });
}

/**
 * Returns null if the request fails, or if the operator has moved on meanwhile.
 *
 * @param {Direction} kind
 */
async function loadSystems(kind) {
  const page = location.hash;
  try {
    const systems = await api.get('connector-kinds');
    if (location.hash !== page || document.querySelector('dialog')) return null;
    return systems.filter(({ direction }) => direction === kind);
  } catch (error) {
    toast('Cannot open the form', prose(/** @type {Failure} */ (error).message), 'bad');
    return null;
  }
}

/**
 * The API accepts topics or a rule, so only one of the two fields is in the form at a time.
 *
 * @param {InitialValues} initial
 * @param {HTMLElement} rule
 */
function sinkFields(initial, rule) {
  const hint = 'One per line. Optional for a sink that reads a stream.';
  const fields = { topics: topicsField(initial.topics, { required: false, hint }), rule };
  const selected = initial.sql ? 'rule' : 'topics';
  const slot = h('div', fields[selected]);
  const canSpanTenants = !initial.name && !currentTenant() && hasTenants();
  /** @param {'topics' | 'rule'} choice */
  const select = (choice) => slot.replaceChildren(fields[choice]);
  return [
    h('div', segmented('How to select messages', SELECTIONS, selected, select)),
    slot,
    canSpanTenants &&
      field('all_tenants', 'All tenants', {
        type: 'checkbox',
        hint: 'Captures these topics in every tenant. Not with a stream. Cannot be changed later.',
      }),
    !initial.stream && partitionsField(initial, PARTITIONS_HINT),
    !initial.name &&
      foldedFields('Backfill and replay', [
        field('stream', 'Stream', { hint: 'Read this stream instead of capturing messages.' }),
        field('start', 'Start', { placeholder: 'latest', hint: START_HINT }),
      ]),
    foldedFields('Limits', limitFields('sink', initial)),
  ];
}

/** @param {InitialValues} values */
function sourceFields(values) {
  return [
    topicsField(values.topics, {
      required: false,
      hint: 'MQTT only: the subscriptions on the other broker, one per line.',
    }),
    foldedFields('Limits of the dead letters', limitFields('source', values)),
  ];
}
