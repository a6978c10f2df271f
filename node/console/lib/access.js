/** How roles, rules and bans are presented on several pages. */

import { badge, inline, mono, muted, notice, untrusted } from './components.js';
import { confirmDialog, formDialog } from './dialog.js';
import { h } from './dom.js';
import { field, fieldRow } from './form.js';
import { capitalise, plural } from './format.js';
import { api } from './session.js';
import { toast } from './toast.js';

/** @import { NoticeTone } from './components.js' */
/** @import { Child } from './dom.js' */
/** @import { Choice } from './form.js' */

/** @type {Choice[]} */
const LIFETIMES = [
  ['3600', '1 hour'],
  ['86400', '1 day'],
  ['604800', '7 days'],
  ['2592000', '30 days'],
  ['31536000', '1 year'],
];

/** @type {Choice[]} */
const BAN_KINDS = [
  ['client', 'Client ID'],
  ['user', 'User'],
  ['address', 'IP address or range (CIDR)'],
];

/** @type {Record<Api.AclDecision, [NoticeTone, string]>} */
const DECISIONS = {
  allow: ['good', 'Allowed'],
  partial: ['warn', 'Partly allowed: the subscription receives only some of its topics'],
  deny: ['bad', 'Denied'],
};

/** @type {Partial<Record<Api.AclReason, string>>} */
const DECISION_REASONS = {
  no_match: 'No rule matches, so the default applies.',
  superuser: 'The user is a superuser, to which rules do not apply.',
  reserved: 'Topics under $SYS are reserved.',
  partial_share: 'A shared subscription needs permission for all of its topics.',
  protected_group: 'Rules name this group, and none of them matches.',
};

export function roleField() {
  /** @type {Choice[]} */
  const options = [
    ['viewer', 'Viewer: can only read'],
    ['admin', 'Admin: can also make changes'],
  ];
  return field('role', 'Role', { options });
}

/** @param {Api.AdminRole} role */
export function roleBadge(role) {
  return badge(capitalise(role), role === 'admin' ? 'info' : 'neutral');
}

/**
 * A choice of lifetimes in seconds, named `ttl`. The unlimited one has the value ''.
 *
 * @param {string} label
 * @param {string} value
 * @param {string} unlimitedLabel
 */
export function lifetimeField(label, value, unlimitedLabel) {
  return field('ttl', label, { value, options: [...LIFETIMES, ['', unlimitedLabel]] });
}

/** @param {Api.UserInfo | Api.RuleInfo} entry */
export function sourceLabel({ source }) {
  return muted(source === 'file' ? 'Access file' : 'API');
}

/**
 * Returns why a user or a rule cannot be changed here, or false if it can.
 *
 * @param {Api.UserInfo | Api.RuleInfo} entry
 */
export function managedByFile({ source }) {
  return source === 'file' && 'The access file declares this. Edit the file to change it.';
}

/** @param {Api.RuleInfo} rule */
export function ruleTopic({ topic, literal }) {
  return topic === null ? muted('Any topic') : inline(mono(topic), literal && badge('Exact'));
}

/** @param {Api.RuleInfo} rule */
export function ruleConditions(rule) {
  /** @type {Child[]} */
  const conditions = [
    ['User', rule.user],
    ['User matches', rule.user_regex],
    ['Client', rule.client],
    ['Client matches', rule.client_regex],
    ['Address', rule.address],
    ['Group', rule.group],
    ['QoS', rule.qos?.join(', ')],
    ['Retain', rule.retain?.toString()],
  ]
    .filter(([, value]) => value)
    .map(([name, value]) => h('span', muted(`${name} `), untrusted(value)));
  if (rule.anonymous) conditions.unshift('Anonymous clients');
  return conditions.length > 0 ? inline(conditions) : muted('All clients');
}

/** @param {Api.AclCheckResult} result */
export function decisionNotice({ decision, reason, rule, external }) {
  const cause =
    reason === 'rule' && rule
      ? [`Rule ${rule.id} decides: ${rule.permission} ${rule.action} `, ruleTopic(rule), '.']
      : DECISION_REASONS[reason];
  const caveat = external && ' There is no such stored user; it was checked as an external one.';
  return notice(...DECISIONS[decision], cause, caveat);
}

/** @param {string} [client] The client ID to ban. Without it, the dialog asks what to ban. */
export function banDialog(client) {
  const subjectFields = fieldRow(
    field('kind', 'Ban by', { options: BAN_KINDS }),
    field('value', 'Value', { required: true }),
  );
  const subject = client ? h('strong', untrusted(client)) : 'A matching client';
  formDialog({
    title: client ? 'Ban client' : 'Add ban',
    text: [subject, ' is disconnected at once, and cannot connect to any node during the ban.'],
    fields: [
      !client && subjectFields,
      lifetimeField('Duration', '3600', 'Until it is lifted'),
      field('reason', 'Reason', { placeholder: 'Optional' }),
    ],
    action: 'Ban',
    danger: true,
    submit: ({ kind = 'client', value = client, reason, ttl }) =>
      api.post('bans', { subject: `${kind}:${value}`, reason, ttl_s: Number(ttl) || null }),
    done: 'Ban added',
  });
}

/**
 * Warns of the delayed messages that a change holds back, if there are any.
 *
 * @param {{ held_back?: ?Api.DelayedCount }} result
 */
export function warnOfHeldBack({ held_back: held }) {
  if (!held) return;
  const messages = plural(held.messages, 'delayed message');
  const title = `Holding back ${held.complete ? '' : 'at least '}${messages}`;
  toast(title, 'The page of delayed messages shows which, and why.', 'warn');
}

/**
 * Returns the `done` of a dialog whose change can hold back delayed messages.
 *
 * @param {string} title
 */
export function accessChanged(title) {
  /** @param {{ held_back?: ?Api.DelayedCount }} result */
  return (result) => {
    toast(title);
    warnOfHeldBack(result);
  };
}

/** @param {string} [name] */
export function revokeDialog(name = '') {
  confirmDialog({
    title: 'Revoke user',
    text: 'Its passwords, tokens and certificates stop working. Its clients are disconnected, their wills are dropped, and its delayed messages are held back.',
    fields: [
      field('name', 'Name', {
        required: true,
        value: name,
        hint: 'Of a stored user, or from a certificate, a token or the HTTP backend.',
      }),
      field('purge', 'Purge', {
        type: 'checkbox',
        hint: 'Also deletes its sessions, its delayed and retained messages, and its messages in streams, queues and sinks.',
      }),
    ],
    action: 'Revoke',
    /**
     * @param {Api.RevokeRequest} request
     * @param {boolean} force
     */
    submit: (request, force) => api.post('revocations', request, { query: { force } }),
    done: accessChanged('User revoked'),
  });
}
