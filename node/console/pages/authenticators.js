import { topology } from '../lib/cluster.js';
import {
  card,
  facts,
  inline,
  link,
  mono,
  nodeLink,
  prose,
  status,
  untrusted,
} from '../lib/components.js';
import { sectionButtons } from '../lib/config-dialogs.js';
import { h } from '../lib/dom.js';
import { plural } from '../lib/format.js';
import {
  AUTHENTICATOR_LABELS,
  anonymousAccess,
  chainSteps,
  externalAuthenticators,
  watchListeners,
} from '../lib/listeners.js';
import { live } from '../lib/resource.js';
import { currentTenant } from '../lib/session.js';
import { column, countColumn, table } from '../lib/table.js';

/** @import { Fact } from '../lib/components.js' */
/** @import { Child } from '../lib/dom.js' */
/** @import { Authenticator, Listener, NodeListeners } from '../lib/listeners.js' */
/** @import { Column, TableSpec } from '../lib/table.js' */

/**
 * `keys` has the label of each key under `auth.` that is shown.
 *
 * @type {Record<Authenticator, {purpose: string, setup: string, keys: Record<string, string>}>}
 */
const AUTHENTICATORS = {
  certificate: {
    purpose:
      'Names a client after its TLS certificate. A client that also sends a password or token is left to a later authenticator, if one can check that.',
    setup: 'To enable it, set `client_ca` on a tls, wss or quic listener.',
    keys: {},
  },
  password: {
    purpose:
      'Checks the password of a user that the cluster stores, and leaves an unknown name to the next authenticator. It also offers SCRAM-SHA-256, unless the HTTP backend or PostgreSQL comes before it.',
    setup: 'To enable it, add a user on the Users page, or run `quorate user add NAME`.',
    keys: { file: 'Access file' },
  },
  jwt: {
    purpose:
      'Verifies a JSON Web Token, and disconnects the client when that expires. A client without a token is left to the next authenticator.',
    setup: 'To enable it, set `secret`, `public_key` or `jwks_url` in `[auth.jwt]`.',
    keys: {
      'jwt.secret': 'Secret',
      'jwt.extra_secrets': 'Further secrets',
      'jwt.public_key': 'Public key',
      'jwt.extra_public_keys': 'Further public keys',
      'jwt.jwks_url': 'Key set',
      'jwt.from': 'Token field',
      'jwt.issuer': 'Issuer',
      'jwt.audience': 'Audience',
      'jwt.username_claim': 'User name claim',
      'jwt.tenant_claim': 'Tenant claim',
      'jwt.claims': 'Required claims',
    },
  },
  http: {
    purpose:
      'Asks your service, which allows the client, denies it or leaves it undecided. If the service fails, the client is refused.',
    setup: 'To enable it, set `url` in `[auth.http]`.',
    keys: {
      'http.url': 'URL',
      'http.method': 'Method',
      'http.timeout': 'Timeout',
      'http.max_requests': 'Concurrent requests',
    },
  },
  postgres: {
    purpose:
      'Looks up the password hash and the rules of a client in your database, and leaves an unknown name to the next authenticator. If the database fails, the client is refused.',
    setup: 'To enable it, set `servers`, `user_query` and `algorithm` in `[auth.postgres]`.',
    keys: {
      'postgres.servers': 'Servers',
      'postgres.database': 'Database',
      'postgres.username': 'Role',
      'postgres.user_query': 'User query',
      'postgres.acl_query': 'Rule query',
      'postgres.algorithm': 'Hash algorithm',
      'postgres.salt_position': 'Salt position',
      'postgres.timeout': 'Timeout',
      'postgres.pool_size': 'Connections',
    },
  },
};

/**
 * The authenticators that have a section, with its usual keys that are unset by default.
 *
 * @type {Partial<Record<Authenticator, string[]>>}
 */
const OPTIONAL_KEYS = {
  jwt: [
    'secret',
    'extra_secrets',
    'public_key',
    'extra_public_keys',
    'jwks_url',
    'issuer',
    'audience',
    'tenant_claim',
    'claims',
  ],
  http: ['url', 'headers', 'body', 'ca', 'cert', 'key'],
  postgres: [
    'servers',
    'database',
    'password',
    'user_query',
    'acl_query',
    'algorithm',
    'salt_position',
    'mac',
    'iterations',
    'ca',
  ],
};

/** @type {TableSpec<Listener & {node: string}>} */
const CHAINS = {
  label: 'Order by listener',
  key: (listener) => listener.name,
  empty: ['No listener is enabled', null, 'port'],
  columns: [
    column('Listener', ({ name, node }) => link('/listeners', { node }, untrusted(name))),
    column('Authenticators', chainSteps),
    column('Anonymous clients', anonymousAccess),
    column('Node', ({ node }) => nodeLink(node)),
  ],
};

/**
 * @param {string} title
 * @param {keyof Api.LoginCounts} name
 * @returns {Column<Api.TopologyNode>}
 */
const loginColumn = (title, name) =>
  countColumn(title, (node) => node.details?.broker?.logins?.[name]);

/** @type {TableSpec<Api.TopologyNode>} */
const LOGINS = {
  label: 'Logins',
  key: (node) => node.name,
  empty: ['No node is serving MQTT clients'],
  columns: [
    column('Node', (node) => nodeLink(node.name)),
    countColumn('Accepted', (node) => node.details?.broker?.connects),
    loginColumn('Failed', 'failed'),
    loginColumn('Being checked', 'pending'),
    loginColumn('HTTP backend errors', 'http_errors'),
    loginColumn('PostgreSQL errors', 'postgres_errors'),
    loginColumn('Key set errors', 'jwks_errors'),
  ],
};

/** @param {NodeListeners} data */
const enabledListeners = ({ listeners }) => listeners.filter(({ settings }) => settings.enabled);

/** @param {AbortSignal} signal */
export function authenticatorsPage(signal) {
  const { resource, picker } = watchListeners(signal);
  const names = /** @type {Authenticator[]} */ (Object.keys(AUTHENTICATORS));
  /** @param {NodeListeners} data */
  const cards = (data) => names.map((name) => authenticatorCard(name, data));
  return {
    description:
      'Each authenticator allows a client, denies it or leaves it to the next. If none decides, the client is refused.',
    content: [
      card({ title: CHAINS.label }, picker, live(resource, signal, chainTable)),
      live(resource, signal, (data) => h('div.settings', cards(data))),
      card(
        {
          title: LOGINS.label,
          note: 'Since each node started',
          actions: link('/disconnects', {}, 'Show refused clients'),
        },
        live(topology, signal, loginTable),
      ),
    ],
  };
}

/** @param {NodeListeners} data */
function chainTable(data) {
  const rows = enabledListeners(data).map((listener) => ({ ...listener, node: data.node }));
  return table(CHAINS, rows);
}

/** @param {Api.Topology} topology */
function loginTable({ nodes }) {
  const serving = nodes.filter((node) => node.details?.broker);
  return table(LOGINS, serving);
}

/**
 * @param {Authenticator} name
 * @param {NodeListeners} data
 */
function isConfigured(name, { auth, users, listeners }) {
  if (name === 'password') return users > 0;
  if (name !== 'certificate') return externalAuthenticators(auth).includes(name);
  return listeners.some(({ settings }) => ['optional', 'required'].includes(settings.verify));
}

/**
 * @param {Authenticator} name
 * @param {NodeListeners} data
 */
function authenticatorCard(name, data) {
  const { purpose, setup, keys } = AUTHENTICATORS[name];
  const optional = OPTIONAL_KEYS[name];
  const buttons = optional && sectionButtons(`auth.${name}`, data.entries, optional);
  /**
   * @param {Child} state
   * @param {...Child} content
   */
  const show = (state, ...content) =>
    card(
      { title: AUTHENTICATOR_LABELS[name], actions: [state, buttons] },
      h('p.explanation.muted', purpose),
      content,
    );
  if (!isConfigured(name, data))
    return show(status('Off', 'neutral'), h('p.explanation', prose(inCurrentTenant(setup))));

  const listeners = enabledListeners(data).filter(({ steps }) => steps.includes(name));
  if (listeners.length === 0) {
    const advice = `To use it, add \`"${name}"\` to a listener's \`authenticators\`.`;
    return show(status('Unused', 'warn'), h('p.explanation', prose(advice)));
  }
  const present = Object.keys(keys).filter((key) => key in data.auth);
  /** @type {Fact[]} */
  const values = present.map((key) => [keys[key], mono(String(data.auth[key]))]);
  return show(
    status('On', 'good'),
    facts([
      ['Listeners', inline(listeners.map((listener) => untrusted(listener.name)))],
      name === 'password' && ['Users', link('/users', {}, plural(data.users, 'user'))],
      ...values,
    ]),
  );
}

/**
 * Makes a `quorate user` command act on the same tenant as the Users page.
 * @param {string} text
 */
function inCurrentTenant(text) {
  const tenant = currentTenant();
  // The address can name anything, and the command is copied into a shell.
  if (!tenant || !/^[\w.-]+$/.test(tenant)) return text;
  return text.replace('`quorate user ', `\`quorate --tenant ${tenant} user `);
}
