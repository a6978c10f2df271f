/** A node's listeners and their authenticators, derived from its configuration. */

import { isReplicant, nodeFilter, topology } from './cluster.js';
import { badge, inline, muted, status } from './components.js';
import { Resource } from './resource.js';
import { param } from './router.js';
import { api } from './session.js';
import { filterBar } from './table.js';

/**
 * @typedef {keyof typeof AUTHENTICATOR_LABELS} Authenticator
 * @typedef {Awaited<ReturnType<typeof load>>} NodeListeners
 * @typedef {NodeListeners['listeners'][number]} Listener
 */

/**
 * Configuration values by key. The API describes them only as text, so they are not checked.
 *
 * @typedef {Record<string, any>} Section
 */

export const AUTHENTICATOR_LABELS = {
  certificate: 'Certificate',
  password: 'Password',
  jwt: 'JWT',
  http: 'HTTP backend',
  postgres: 'PostgreSQL',
};

/**
 * Polls the settings of the node that the returned `picker` selects.
 *
 * @param {AbortSignal} signal
 */
export function watchListeners(signal) {
  const resource = new Resource(signal, load);
  const nodes = nodeFilter(signal, 'First replicant', isReplicant);
  return { resource, picker: filterBar([nodes], () => resource.requery()) };
}

/** @param {AbortSignal} request */
async function load(request) {
  const { nodes } = topology.data ?? (await api.get('cluster/topology', {}, request));
  const chosen = param('node') || nodes.find(({ details }) => details?.broker)?.name;
  const [{ node, entries }, { total: users }] = await Promise.all([
    api.get('config', { node: chosen }, request),
    api.get('users', { limit: 1 }, request),
  ]);
  const auth = section(entries, 'auth.');
  const names = entries.map(({ key }) => key.match(/^listeners\.(\w+\.\w+)\.enabled$/)?.[1]);
  const listeners = names.filter(Boolean).map((name) => {
    const settings = section(entries, `listeners.${name}.`);
    return { name, settings, ...chain(settings, auth, users) };
  });
  return { node, entries, auth, users, listeners };
}

/**
 * @param {Api.ConfigEntry[]} entries
 * @param {string} prefix
 */
export function section(entries, prefix) {
  const own = entries.filter(({ key }) => key.startsWith(prefix));
  return Object.fromEntries(own.map(({ key, value }) => [key.slice(prefix.length), parse(value)]));
}

/**
 * Most TOML values are also JSON. The rest, such as tables, are only displayed.
 *
 * @param {string} value
 */
function parse(value) {
  try {
    return JSON.parse(value);
  } catch {
    return value;
  }
}

/**
 * Returns which of `jwt`, `http` and `postgres` are configured.
 *
 * @param {Section} auth
 */
export function externalAuthenticators(auth) {
  const sources = ['secret', 'extra_secrets', 'public_key', 'extra_public_keys', 'jwks_url'];
  const hasJwtKey = sources.some((key) => auth[`jwt.${key}`]?.length > 0);
  const hasDatabase = auth['postgres.servers']?.length > 0;
  const names = [hasJwtKey && 'jwt', auth['http.url'] && 'http', hasDatabase && 'postgres'];
  return names.filter(Boolean);
}

/**
 * Mirrors `Chain::new` in `broker/auth/src/chain.rs`.
 *
 * @param {Section} settings
 * @param {Section} auth
 * @param {number} users
 * @returns {{steps: Authenticator[], anonymous: boolean | 'auto'}}
 */
function chain(settings, auth, users) {
  const { verify = 'none', authenticators: named = [] } = settings;
  const certificate = verify === 'none' ? [] : ['certificate'];
  const external = externalAuthenticators(auth);
  const steps = named.length > 0 ? named : [...certificate, 'password', ...external];

  // Every client then has a certificate, and so is never anonymous.
  if (verify === 'required' && steps.includes('certificate')) return { steps, anonymous: false };
  const hasTenant = (settings.tenant ?? 'default') !== 'default';
  const inherited = hasTenant && auth.allow_anonymous ? 'auto' : auth.allow_anonymous;
  const explicit = [settings.allow_anonymous, inherited].find((value) => value !== 'auto');
  const isProtected = [...certificate, ...named, ...external].length > 0 || Boolean(auth.file);
  const automatic = isProtected || (users > 0 && !hasTenant) ? false : 'auto';
  return { steps, anonymous: explicit ?? automatic };
}

/** @param {Listener} listener */
export function chainSteps({ steps }) {
  return inline(
    steps.map((step, index) => badge(`${index + 1}. ${AUTHENTICATOR_LABELS[step]}`, 'info')),
  );
}

/** @param {Listener} listener */
export function anonymousAccess({ anonymous }) {
  if (!anonymous) return status('Refused', 'good');
  // The API does not tell whether a cluster without users has had any.
  const condition = anonymous === 'auto' && muted('unless a user has ever been added');
  return inline(status('Allowed', 'warn'), condition);
}
