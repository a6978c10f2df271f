/** How tenants and their quotas are presented on several pages. */

import { inline, muted, status, tenantLink, untrusted } from './components.js';
import { byteRate, bytes, count, humanise, messageRate } from './format.js';
import { isConfined } from './session.js';

/** @import { Tone } from './components.js' */

/**
 * @typedef {object} Quota
 * @property {keyof Api.TenantLimits} name
 * @property {string} label
 * @property {(usage: Api.TenantUsage) => number} used
 * @property {(value: Maybe<number>) => string} format
 * @property {boolean} [isSize]
 */

/** @type {Quota[]} */
export const QUOTAS = [
  {
    name: 'max_connections',
    label: 'Connections',
    used: (usage) => usage.connections,
    format: count,
  },
  { name: 'max_sessions', label: 'Sessions', used: (usage) => usage.sessions, format: count },
  {
    name: 'max_stored_bytes',
    label: 'Storage',
    used: (usage) => usage.stored_bytes.total,
    format: bytes,
    isSize: true,
  },
  {
    name: 'max_message_rate',
    label: 'Message rate',
    used: (usage) => usage.published.messages,
    format: messageRate,
  },
  {
    name: 'max_byte_rate',
    label: 'Byte rate',
    used: (usage) => usage.published.bytes,
    format: byteRate,
    isSize: true,
  },
];

/** @type {Record<Api.TenantStatus, Tone>} */
const STATE_TONES = { active: 'good', suspended: 'warn', deleting: 'bad' };

/** @param {Api.TenantStatus} state */
export function tenantState(state) {
  return status(humanise(state), STATE_TONES[state]);
}

/**
 * Tells the cluster's operator to which tenant a key or an account is confined, if any.
 *
 * @param {Api.ApiKeyInfo | Api.OperatorInfo} holder
 */
export function confinement({ tenant }) {
  if (!tenant || isConfined()) return null;
  return inline(muted('only in tenant'), tenantLink(tenant, '/', {}, untrusted(tenant)));
}
