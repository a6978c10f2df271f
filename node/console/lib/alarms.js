/** How alarms are presented, with links to their causes. The production check uses the same form. */

import { link, notice, prose, untrusted } from './components.js';
import { h } from './dom.js';
import { destinationOf } from './entities.js';
import { capitalise } from './format.js';
import { icon } from './icons.js';
import { DEFAULT_TENANT, href, tenantHref } from './router.js';

/** @import { IconName } from './icons.js' */

const OBJECT_ALARMS = ['object_full', 'object_filling', 'object_dropping'];
const DISK_ALARMS = ['no_disk_for_objects', 'objects_exceed_disk'];
const BACKLOG_ALARMS = ['object_lagging', 'object_dead_letters'];

/**
 * Where to look for the cause of an alarm that does not name it.
 *
 * @type {Array<[label: string, path: string, alarms: string[]]>}
 */
const RELATED_PAGES = [
  ['streams', '/streams', [...OBJECT_ALARMS, ...DISK_ALARMS]],
  ['queues', '/queues', [...OBJECT_ALARMS, ...DISK_ALARMS, ...BACKLOG_ALARMS]],
  ['sinks', '/sinks', [...OBJECT_ALARMS, ...DISK_ALARMS, ...BACKLOG_ALARMS, 'connector_failing']],
  ['sources', '/sources', ['connector_failing']],
  ['delayed messages', '/delayed', ['delayed_quota_full']],
  ['backlogs', '/sessions?order=backlog', ['large_backlog', 'disk_low', 'disk_too_small']],
  ['traffic', '/traffic', ['messages_dropped', 'memory_high', 'shard_saturated']],
  ['disconnects', '/disconnects', ['logins_failing', 'descriptors_exhausted', 'listener_full']],
  ['users', '/users', ['users_locked', 'anonymous_access']],
  ['rules', '/rules', ['no_acl_rules', 'rule_never_matches']],
  ['listeners', '/listeners', ['plain_listener']],
  ['topology', '/cluster', ['no_quorum', 'no_leader', 'bootstrap_incomplete', 'zone_at_risk']],
  [
    'operations',
    '/operations',
    ['mixed_versions', 'upgrade_not_finalized', 'node_draining', 'backup_overdue'],
  ],
  [
    'message log',
    '/shards',
    ['shard_without_leader', 'replication_pending', 'repair_waiting', 'messages_lost'],
  ],
  ['configuration', '/config', ['quota_nearly_full', 'limits_unconfirmed', 'config_conflict']],
];

/** @param {Api.Severity} severity */
export const severityTone = (severity) => (severity === 'critical' ? 'bad' : 'warn');

/** @param {Api.Alarm[]} alarms */
export function alarmList(alarms) {
  if (alarms.length === 0) return h('p.all-clear', icon('good'), 'No active alarms');
  return alarms.map(alarmNotice);
}

/** @param {Api.Alarm} alarm */
export function alarmNotice(alarm) {
  const { name, severity, summary, action, node } = alarm;
  const place = node && !summary.includes(node) && [' on ', untrusted(node)];
  const involved = involvedLinks(alarm);
  const links = [
    ...(involved.length > 0 ? involved : relatedLinks(name)),
    node && entityLink({ kind: 'node', name: node }, name),
  ].filter(Boolean);
  return notice(
    severityTone(severity),
    [capitalise(severity), place, ': ', prose(summary)],
    prose(action),
    links.length > 0 && h('span.alarm-links', links),
  );
}

/**
 * Links to what an alarm names, and to the tenants of that.
 *
 * @param {Api.Alarm | Api.RecordedAlarm} alarm
 */
export function involvedLinks({ name, involved = [] }) {
  const tenants = new Set(involved.map(({ tenant }) => tenant).filter(Boolean));
  return [
    ...involved.map((entity) => entityLink(entity, name)),
    ...[...tenants].map((tenant) =>
      iconLink(tenantHref(tenant, '/'), 'building', 'tenant', tenant),
    ),
  ];
}

/**
 * @param {Api.Entity} entity
 * @param {string} alarm
 */
function entityLink(entity, alarm) {
  const { kind, name, tenant } = entity;
  const { icon: iconName, path, params } = destinationOf(entity);
  if (kind === 'node') return iconLink(href(path, params), iconName, kind, name);
  const isPublisher = kind === 'client' || kind === 'user';
  const view = alarm === 'object_dead_letters' && !isPublisher ? 'dead-letters' : null;
  // Alarms concern the whole cluster, so the selected tenant must not decide what a link opens.
  const target = tenantHref(tenant ?? DEFAULT_TENANT, path, { ...params, view });
  return iconLink(target, iconName, kind, name);
}

/**
 * @param {string} target
 * @param {IconName} iconName
 * @param {string} kind
 * @param {string} name
 */
function iconLink(target, iconName, kind, name) {
  return h('a.entity-link', { href: target }, icon(iconName), capitalise(kind), untrusted(name));
}

/** @param {string} alarm */
function relatedLinks(alarm) {
  const pages = RELATED_PAGES.filter(([, , alarms]) => alarms.includes(alarm));
  return pages.map(([label, path]) => link(path, {}, `Show ${label}`));
}
