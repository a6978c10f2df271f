import { present } from '../lib/assert.js';
import {
  absoluteTime,
  card,
  facts,
  inline,
  link,
  mono,
  muted,
  notice,
  tiles,
  untrusted,
  usageBar,
} from '../lib/components.js';
import { h } from '../lib/dom.js';
import { byteRate, bytes, count, isNumber, messageRate } from '../lib/format.js';
import { segment } from '../lib/http.js';
import { Resource, live } from '../lib/resource.js';
import { api, currentTenant } from '../lib/session.js';
import { QUOTAS, tenantState } from '../lib/tenants.js';

/** @import { Tile } from '../lib/components.js' */

/** @param {AbortSignal} signal */
export function tenantOverviewPage(signal) {
  const name = present(currentTenant());
  const tenant = new Resource(signal, (request) =>
    api.get(`tenants/${segment(name)}`, {}, request),
  );
  return {
    description: ['The usage and quotas of the tenant ', untrusted(name), ', on all nodes.'],
    content: live(tenant, signal, overview),
  };
}

/** @param {Api.TenantInfo} tenant */
function overview(tenant) {
  const { state, usage } = tenant;
  return h(
    'div.stack',
    state === 'suspended' &&
      notice('warn', 'Suspended', 'Its clients, keys and operators are refused.'),
    state === 'deleting' && notice('bad', 'Being deleted', 'The cluster is removing its data.'),
    !usage && notice('warn', 'No usage figures', 'They cannot be measured at the moment.'),
    keyFigures(tenant),
    h(
      'div.columns',
      usage && [contentsCard(usage), storageCard(usage.stored_bytes)],
      settingsCard(tenant),
    ),
  );
}

/** @param {Api.TenantInfo} tenant */
function keyFigures({ quotas, usage }) {
  /** @type {Tile[]} */
  const limited = QUOTAS.map(({ name, label, used, format }) => {
    const amount = usage && used(usage);
    const limit = quotas[name];
    const detail = isNumber(limit) ? [`of ${format(limit)}`, usageBar(amount, limit)] : 'No quota';
    return { label, value: format(amount), detail };
  });
  const delivered = {
    label: 'Delivered',
    value: messageRate(usage?.delivered.messages),
    detail: byteRate(usage?.delivered.bytes),
  };
  return tiles([...limited, delivered]);
}

/** @param {Api.TenantUsage} usage */
function contentsCard({ users, rules, retained_messages, objects }) {
  return card(
    { title: 'Contents' },
    facts([
      ['Users', link('/users', {}, count(users))],
      ['Rules', link('/rules', {}, count(rules))],
      ['Retained messages', link('/retained', {}, count(retained_messages))],
      ['Streams, queues, sinks and sources', count(objects)],
    ]),
  );
}

/** @param {Api.StoredBytes} stored */
function storageCard(stored) {
  return card(
    { title: 'Storage', note: 'What counts towards the quota' },
    facts([
      ['Retained messages', bytes(stored.retained)],
      ['Sessions', bytes(stored.sessions)],
      ['Their backlog', bytes(stored.backlog)],
      ['Wills', bytes(stored.wills)],
      ['Delayed messages', bytes(stored.delayed)],
      [
        'Streams, queues, sinks and sources',
        [bytes(stored.objects), muted(' by their size limits')],
      ],
    ]),
  );
}

/** @param {Api.TenantInfo} tenant */
function settingsCard({ name, state, allowed_targets, ca_fingerprints, created }) {
  /** @param {string[]} values */
  const listed = (values) => (values.length > 0 ? inline(values.map(mono)) : muted('None'));
  return card(
    { title: 'Settings', note: "Chosen by the cluster's operator" },
    facts([
      ['State', tenantState(state)],
      ['Users log in as', mono(`${name}:USER`)],
      ['Allowed targets', listed(allowed_targets)],
      ['CA fingerprints', listed(ca_fingerprints)],
      ['Created', absoluteTime(created)],
    ]),
  );
}
