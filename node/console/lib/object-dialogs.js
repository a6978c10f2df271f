/** Creating, editing and deleting an object. `connector-dialogs.js` builds on these forms. */

import { prose, untrusted } from './components.js';
import { confirmDialog, formDialog } from './dialog.js';
import { h } from './dom.js';
import { field, fieldRow } from './form.js';
import { capitalise, needsQuotes, plural, quote, unquote } from './format.js';
import { segment } from './http.js';
import { partitionCount } from './partitions.js';
import { href } from './router.js';
import { api, currentTenant } from './session.js';
import { toast } from './toast.js';

/** @import { FieldSpec } from './form.js' */

/**
 * @template {Api.ObjectType} K
 * @typedef {Api.ObjectInfo & {kind: K}} ObjectOf
 */

/**
 * @typedef {'max_bytes' | 'max_age' | 'overflow' | 'alarm_age'} Limit
 * @typedef {'ack_timeout' | 'backoff' | 'max_backoff'} Retry
 * @typedef {'ordered' | 'original_topics' | 'all_tenants'} Flag
 * @typedef {'stream' | 'start'} Input
 * @typedef {Limit | Retry | 'name' | Flag | 'url' | 'sql' | 'options' | Input} Verbatim
 * @typedef {{topics?: string, max_attempts?: string, prefetch?: string, partitions?: string}} Unparsed
 * @typedef {Pick<Api.ObjectSettings, Verbatim> & Unparsed} SettingValues
 * @typedef {Partial<ReturnType<typeof formValues>>} InitialValues
 * @typedef {ReturnType<typeof toSettings>} Settings
 */

export const OVERFLOW_LABELS = { 'drop-oldest': 'Drop oldest', refuse: 'Refuse new' };

const SIZE_UNITS = ['B', 'KB', 'MB', 'GB'];
const MAX_PARTITIONS = 32;
const MAX_PREFETCH = 2 ** 16 - 1;
const MAX_ATTEMPTS = 2 ** 32 - 1;
const OPTIONAL = { required: false, placeholder: 'Default' };

/**
 * The initial values of a new object's form.
 *
 * @type {Record<Api.ObjectType, InitialValues>}
 */
const DEFAULTS = {
  stream: { max_bytes: '1GB', max_age: '7d', overflow: 'drop-oldest' },
  queue: {
    max_bytes: '1GB',
    max_age: 'off',
    overflow: 'refuse',
    ack_timeout: '30s',
    max_attempts: 10,
    prefetch: 1,
    partitions: 1,
    backoff: '1s',
    max_backoff: '1m',
    alarm_age: '15m',
  },
  // The node chooses `overflow`, because its default depends on the cluster version.
  sink: { max_bytes: '1GB', max_age: 'off', alarm_age: '15m', partitions: 1, all_tenants: false },
  source: { max_bytes: '1GB', max_age: 'off' },
};

/**
 * In a tenant, the node chooses the size limit, because its default depends on the storage quota.
 *
 * @param {Api.ObjectType} kind
 * @returns {InitialValues}
 */
export function defaultValues(kind) {
  return currentTenant() ? { ...DEFAULTS[kind], max_bytes: undefined } : DEFAULTS[kind];
}

/**
 * The object's path in the API.
 *
 * @template {Api.ObjectType} K
 * @param {{kind: K, name: string}} object
 * @returns {`${K}s/{}`}
 */
export function objectPath({ kind, name }) {
  return `${kind}s/${segment(name)}`;
}

/** @param {Api.ObjectType} kind */
export function createObject(kind) {
  formDialog({
    title: `Create ${kind}`,
    fields: [
      nameField(),
      settingFields(kind, defaultValues(kind)),
      kind === 'queue' &&
        field('ordered', "Keep each publisher's order", {
          type: 'checkbox',
          hint: 'Delivers one message per publisher at a time. Cannot be changed later.',
        }),
    ],
    action: 'Create',
    submit: (values, force) => api.post(`${kind}s`, toSettings(values), { query: { force } }),
    done: showCreated,
  });
}

export function nameField() {
  return field('name', 'Name', {
    required: true,
    hint: 'Letters, digits, dots, hyphens and underscores.',
  });
}

/**
 * @param {Api.ObjectInfo} object
 * @param {boolean} isAbandoned
 */
export function showCreated({ kind, name }, isAbandoned) {
  toast(`${capitalise(kind)} created`);
  if (!isAbandoned) location.hash = href(`/${kind}`, { name });
}

/**
 * The initial values of an existing object's form.
 *
 * @param {Api.ObjectInfo} object
 */
export function formValues(object) {
  return {
    ...object,
    ...object.delivery,
    ...object.connector,
    topics: object.topics.map(topicLine).join('\n'),
    max_bytes: exactSize(object.max_bytes),
    partitions: partitionCount(object),
  };
}

/**
 * Quotes a filter that `toSettings` would otherwise split, trim or unquote.
 *
 * @param {string} filter
 */
function topicLine(filter) {
  return needsQuotes(filter) || filter.startsWith('"') ? quote(filter) : filter;
}

/**
 * Sending only the changes preserves what another operator has changed meanwhile.
 *
 * @template {object} V
 * @param {V} values
 * @param {Record<string, unknown>} initial
 */
export function changedValues(values, initial) {
  // A textarea normalises line breaks.
  /** @param {string} key */
  const shown = (key) => String(initial[key] ?? '').replace(/\r\n?/g, '\n');
  const changed = Object.entries(values).filter(([key, value]) => String(value) !== shown(key));
  return /** @type {Partial<V>} */ (Object.fromEntries(changed));
}

/** @param {Api.ObjectInfo} object */
export function editObject(object) {
  const initial = formValues(object);
  formDialog({
    title: `Edit ${object.kind}`,
    text: [
      'Lower limits also apply to the messages that ',
      h('strong', untrusted(object.name)),
      ' already holds.',
    ],
    fields: settingFields(object.kind, initial),
    action: 'Save',
    submit(values, force) {
      const changes = changedValues(values, initial);
      if (Object.keys(changes).length === 0) return null;
      return api.patch(objectPath(object), toSettings(changes), { query: { force } });
    },
    done: `${capitalise(object.kind)} updated`,
  });
}

/** @param {Api.ObjectInfo} object */
export function deleteObject(object) {
  const { kind, name, stats } = object;
  const isEmpty = stats?.messages === 0 && stats.dead_letters === 0;
  // Only the node's refusal says what a source leaves unread upstream.
  const statedLoss = stats && kind !== 'source' ? stats.messages + stats.dead_letters : undefined;
  confirmDialog({
    title: `Delete ${kind}`,
    text: [
      'Delete ',
      h('strong', untrusted(name)),
      object.connector ? '? ' : ' and disconnect its subscribers? ',
      isEmpty ? h('span.stated-loss', 'It holds no messages.') : describeLoss(object),
    ],
    action: 'Delete',
    statedLoss,
    submit: (_, force) => api.delete(objectPath(object), { force }),
    done(_, isAbandoned) {
      toast(`${capitalise(kind)} deleted`);
      if (!isAbandoned) location.hash = href(`/${kind}s`);
    },
  });
}

/** @param {Api.ObjectInfo} object */
function describeLoss({ kind, stats, connector }) {
  if (kind === 'source') {
    const all = stats ? plural(stats.messages + stats.dead_letters, 'dead letter') : 'dead letters';
    return `It stops publishing, and its position is lost, with its ${all}.`;
  }
  if (!stats) return 'All its messages will be lost. They cannot be counted at the moment.';
  const deadLetters = stats.dead_letters > 0 && ` and ${plural(stats.dead_letters, 'dead letter')}`;
  return [
    h('strong.stated-loss', plural(stats.messages, 'message'), deadLetters),
    connector?.stream ? ' will not be delivered.' : ' will be lost. This cannot be undone.',
  ];
}

/**
 * @param {Api.ObjectType} kind
 * @param {InitialValues} values
 */
function settingFields(kind, values) {
  return [
    topicsField(values.topics),
    limitFields(kind, values),
    kind === 'queue' && partitionsField(values, 'Spreads its publishers over several shards.'),
    field('original_topics', 'Deliver on the original topics', {
      type: 'checkbox',
      checked: values.original_topics ?? false,
      hint: 'As in EMQX. A library that routes by filter may then acknowledge messages unseen.',
    }),
  ];
}

/**
 * @param {InitialValues} values
 * @param {string} hint
 */
export function partitionsField({ partitions }, hint) {
  const limits = { min: 1, max: MAX_PARTITIONS, required: true };
  return field('partitions', 'Partitions', { type: 'number', value: partitions, hint, ...limits });
}

/**
 * @param {string} [value]
 * @param {FieldSpec} [spec]
 */
export function topicsField(value, spec) {
  return field('topics', 'Topic filters', {
    type: 'textarea',
    required: true,
    value,
    rows: 2,
    class: 'mono',
    placeholder: 'plant/+/events',
    hint: 'One per line. Only new messages are captured.',
    ...spec,
  });
}

/**
 * @param {Api.ObjectType} kind
 * @param {InitialValues} values
 */
export function limitFields(kind, values) {
  /**
   * @param {Limit | Retry | 'max_attempts' | 'prefetch'} name
   * @param {string} label
   * @param {FieldSpec} [spec]
   */
  const setting = (name, label, spec) =>
    field(name, label, { required: true, value: values[name], ...spec });
  if (values.stream)
    return fieldRow(setting('max_bytes', 'Dead letter limit'), setting('alarm_age', 'Alarm age'));
  const policies = Object.entries(OVERFLOW_LABELS);
  const hasPolicy = Boolean(values.overflow);
  if (!hasPolicy) policies.unshift(['', 'Default']);
  return [
    fieldRow(
      setting('max_bytes', 'Size limit', values.max_bytes ? {} : OPTIONAL),
      setting('overflow', 'When full', { options: policies, required: hasPolicy }),
      setting('max_age', 'Age limit'),
      kind === 'sink' && setting('alarm_age', 'Alarm age'),
    ),
    kind === 'queue' && [
      fieldRow(
        setting('ack_timeout', 'Ack timeout'),
        setting('max_attempts', 'Attempts', { type: 'number', min: 1, max: MAX_ATTEMPTS }),
        setting('alarm_age', 'Alarm age'),
      ),
      fieldRow(
        setting('backoff', 'First backoff'),
        setting('max_backoff', 'Longest backoff'),
        setting('prefetch', 'Prefetch', { type: 'number', min: 1, max: MAX_PREFETCH }),
      ),
    ],
    !hasPolicy &&
      h(
        'p.hint',
        'By default, a full sink drops its oldest messages. Until an upgrade from 0.3 is ',
        'finalized, the default is to refuse new ones.',
      ),
    h('p.hint', prose('Write durations like `30s`, `15m` or `7d`. An age can be `off`.')),
  ];
}

/** @param {SettingValues} values */
export function toSettings({ topics, max_bytes, max_attempts, prefetch, partitions, ...rest }) {
  return {
    ...rest,
    topics: topics
      ?.split('\n')
      .map((line) => line.trim())
      .filter(Boolean)
      .map(unquote),
    max_bytes: max_bytes || undefined,
    max_attempts: max_attempts ? Number(max_attempts) : undefined,
    prefetch: prefetch ? Number(prefetch) : undefined,
    partitions: partitions ? Number(partitions) : undefined,
  };
}

/**
 * Formats without rounding, in the syntax of the API.
 *
 * @param {number} size
 */
export function exactSize(size) {
  const power = SIZE_UNITS.findLastIndex((_, index) => size % 1024 ** index === 0);
  return `${size / 1024 ** power}${SIZE_UNITS[power]}`;
}
