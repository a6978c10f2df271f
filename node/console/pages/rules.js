import {
  accessChanged,
  decisionNotice,
  managedByFile,
  ruleConditions,
  ruleTopic,
  sourceLabel,
  warnOfHeldBack,
} from '../lib/access.js';
import { badge, card, inline, mono, muted, prose } from '../lib/components.js';
import { confirmDialog, formDialog } from '../lib/dialog.js';
import { h, patch } from '../lib/dom.js';
import {
  QOS_OPTIONS,
  addButton,
  button,
  field,
  fieldRow,
  form,
  removeButton,
  submitButton,
} from '../lib/form.js';
import { capitalise } from '../lib/format.js';
import { segment } from '../lib/http.js';
import { changedValues } from '../lib/object-dialogs.js';
import { param } from '../lib/router.js';
import { api } from '../lib/session.js';
import {
  actionsColumn,
  column,
  countColumn,
  endpoint,
  filterField,
  list,
  paged,
} from '../lib/table.js';
import { toast } from '../lib/toast.js';

/** @import { Choice } from '../lib/form.js' */
/** @import { Query } from '../types.js' */

/**
 * @typedef {'user' | 'client' | 'address' | 'qos' | 'group'} Condition
 * @typedef {Pick<Api.NewRule, 'permission' | 'action' | 'topic' | 'anonymous'>} RuleValues
 */

/** @type {Condition[]} */
const CONDITIONS = ['user', 'client', 'address', 'qos', 'group'];
const PRIORITY_LIMITS = { min: -(2 ** 31), max: 2 ** 31 - 1, required: true };
const QOS_LIST = '[012](,[012])*';
/** @type {Choice<Api.Permission>[]} */
const PERMISSIONS = [
  ['allow', 'Allow'],
  ['deny', 'Deny'],
];
/** @type {Choice<Api.Action>[]} */
const REQUESTS = [
  ['publish', 'Publish'],
  ['subscribe', 'Subscribe'],
];
/** @type {Choice<Api.Action>[]} */
const ACTIONS = [['all', 'Publish and subscribe'], ...REQUESTS];
/** @type {Choice[]} */
const POSITIONS = [
  ['', 'After the other rules of priority 0'],
  ['first', 'Before all other rules'],
];

/** @param {AbortSignal} signal */
export function rulesPage(signal) {
  return {
    description:
      'ACL rules decide who may publish and subscribe. The first one that matches applies.',
    actions: addButton('Add rule', addRule),
    content: [
      tester(),
      list(signal, paged(endpoint('acl'), 'rules'), {
        label: 'Rules',
        hasFixedOrder: true,
        key: (rule) => rule.id,
        above: ({ no_match: permission }) =>
          h(
            'header.card-header',
            h('h2', 'Rules in order'),
            inline(muted('If none matches'), permissionBadge(permission)),
          ),
        empty: ['No rules', 'Once there is a rule, requests that match none are denied.', 'shield'],
        columns: [
          column('ID', (rule) => muted(rule.id)),
          column('Permission', (rule) => permissionBadge(rule.permission)),
          column('Action', (rule) => new Map(ACTIONS).get(rule.action)),
          column('Topic', ruleTopic),
          column('Applies to', ruleConditions),
          countColumn('Priority', (rule) => rule.priority),
          column('Managed by', sourceLabel),
          actionsColumn(ruleActions),
        ],
      }),
    ],
  };
}

/** @param {Api.RuleInfo} rule */
function ruleActions(rule) {
  const blocked = managedByFile(rule);
  return [
    button('Edit', () => editRule(rule), { kind: 'quiet', admin: true, blocked }),
    removeButton('Remove', () => removeRule(rule), blocked),
  ];
}

/** @param {Api.Permission} permission */
function permissionBadge(permission) {
  return badge(capitalise(permission), permission === 'allow' ? 'good' : 'bad');
}

function tester() {
  const result = h('div', { role: 'status' });
  const question = form({
    label: 'Test a request',
    fields: [
      filterField('topic', 'Topic', { required: true, placeholder: 'plant/line-1/temperature' }),
      filterField('action', 'Action', { options: REQUESTS }),
      filterField('group', 'Shared group', { placeholder: 'None' }),
      filterField('user', 'User', { placeholder: 'Anonymous' }),
      filterField('client', 'Client ID', { placeholder: 'Any' }),
      filterField('address', 'IP address', { placeholder: '0.0.0.0' }),
      filterField('qos', 'QoS', { options: QOS_OPTIONS.map(([level]) => [level, level]) }),
      field('retain', 'Retain', { type: 'checkbox' }),
    ],
    buttons: submitButton('Test', { kind: null }),
    /** @param {Pick<Query<'get', 'acl/check'>, Condition | 'topic' | 'action' | 'retain'>} query */
    async submit(query) {
      patch(result);
      patch(result, decisionNotice(await api.get('acl/check', query)));
    },
    inline: true,
  });
  if (param('topic')) queueMicrotask(() => question.requestSubmit());
  return card({ title: 'Rule tester' }, question, result);
}

function addRule() {
  const placeholders = prose('May contain wildcards, `${username}` and `${clientid}`.');
  formDialog({
    title: 'Add rule',
    text: 'Once the cluster has a rule, requests that match none are denied by default.',
    fields: [
      fieldRow(
        field('permission', 'Permission', { options: PERMISSIONS }),
        field('action', 'Action', { options: ACTIONS }),
      ),
      field('topic', 'Topic filter', { required: true, hint: placeholders }),
      fieldRow(
        field('user', 'User', { placeholder: 'Any' }),
        field('client', 'Client ID', { placeholder: 'Any' }),
      ),
      fieldRow(
        field('address', 'Address range', { placeholder: 'Any, or 10.0.0.0/8' }),
        field('qos', 'QoS', { options: [['', 'Any'], ...QOS_OPTIONS] }),
      ),
      field('group', 'Shared group', {
        placeholder: 'Any',
        hint: 'Once a rule names a group, only such rules can let a client join it.',
      }),
      field('position', 'Position', { options: POSITIONS }),
      field('anonymous', 'Only anonymous clients', { type: 'checkbox' }),
    ],
    action: 'Add',
    /** @param {RuleValues & Record<Condition | 'position', string>} values */
    submit: ({ user, client, address, qos, group, position, ...rule }) =>
      api.post('acl', {
        ...rule,
        user: user || null,
        client: client || null,
        address: address || null,
        qos: qos ? [Number(qos)] : null,
        group: group || null,
        first: position === 'first',
      }),
    done(result) {
      const { shadowed_by: earlier, first_rule: isFirst } = result;
      if (earlier)
        toast('Rule added', `It has no effect: rule ${earlier.id} decides first.`, 'warn');
      else toast('Rule added', isFirst && 'Requests that match no rule are now denied.');
      warnOfHeldBack(result);
    },
  });
}

/**
 * Sends only what has changed, which keeps another operator's changes and the conditions that the
 * form cannot show.
 *
 * @param {Api.RuleInfo} rule
 */
function editRule(rule) {
  const before = { ...rule, qos: rule.qos?.join(','), anonymous: Boolean(rule.anonymous) };
  /**
   * @param {Condition} name
   * @param {string} label
   * @param {Maybe<string>} [regex] What applies while the field is empty.
   */
  const condition = (name, label, regex) =>
    field(name, label, {
      value: before[name],
      placeholder: regex ? 'Unchanged' : 'Any',
      hint: regex && ['A value replaces the pattern ', mono(regex), '.'],
    });
  formDialog({
    title: `Edit rule ${rule.id}`,
    text: 'The change takes one step, so a right that stays is never interrupted.',
    fields: [
      fieldRow(
        field('permission', 'Permission', { options: PERMISSIONS, value: rule.permission }),
        field('action', 'Action', { options: ACTIONS, value: rule.action }),
      ),
      field('topic', 'Topic filter', {
        value: rule.topic,
        required: Boolean(rule.topic),
        hint: rule.literal && 'Matches exactly, until you change it.',
      }),
      fieldRow(
        condition('user', 'User', rule.user_regex),
        condition('client', 'Client ID', rule.client_regex),
      ),
      fieldRow(
        condition('address', 'Address range'),
        field('qos', 'QoS', { value: before.qos, placeholder: 'Any, or 0,1', pattern: QOS_LIST }),
      ),
      fieldRow(
        condition('group', 'Shared group'),
        field('priority', 'Priority', { type: 'number', value: rule.priority, ...PRIORITY_LIMITS }),
      ),
      field('anonymous', 'Only anonymous clients', { type: 'checkbox', checked: rule.anonymous }),
    ],
    action: 'Save',
    /** @param {RuleValues & Record<Condition | 'priority', string>} values */
    submit(values) {
      if (values.anonymous && values.user)
        throw new Error('a rule cannot both name a user and apply only to anonymous clients');
      const changes = changedValues(values, before);
      if (Object.keys(changes).length === 0) return null;
      const clear = CONDITIONS.filter((name) => changes[name] === '');
      if (changes.anonymous === false) clear.push('user');
      return api.patch(`acl/${segment(rule.id)}`, {
        permission: changes.permission,
        action: changes.action,
        topic: changes.topic || undefined,
        user: changes.user || undefined,
        anonymous: changes.anonymous,
        client: changes.client || undefined,
        address: changes.address || undefined,
        qos: changes.qos ? changes.qos.split(',').map(Number) : undefined,
        group: changes.group || undefined,
        clear,
        priority: changes.priority ? Number(changes.priority) : undefined,
      });
    },
    done(result) {
      if (!result) return toast('Nothing to change', null, 'info');
      const earlier = result.shadowed_by;
      if (earlier)
        toast('Rule updated', `It has no effect: rule ${earlier.id} decides first.`, 'warn');
      else toast('Rule updated');
      warnOfOpenedGroup(result);
      warnOfHeldBack(result);
    },
  });
}

/** @param {Api.RuleInfo} rule */
function removeRule(rule) {
  confirmDialog({
    title: 'Remove rule',
    text: [
      `Remove rule ${rule.id} (${rule.permission} ${rule.action} `,
      ruleTopic(rule),
      ')? This also affects connected clients. To change the rule, edit it instead.',
    ],
    action: 'Remove',
    submit: () => api.delete(`acl/${segment(rule.id)}`),
    done(result) {
      accessChanged('Rule removed')(result);
      warnOfOpenedGroup(result);
    },
  });
}

/** @param {{ opened_group?: ?string }} result */
function warnOfOpenedGroup({ opened_group: group }) {
  if (!group) return;
  const text = 'No rule names it any more, so any client with rights to its topics can join it.';
  toast(`Group ${group} is open`, text, 'warn');
}
