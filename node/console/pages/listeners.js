import { isReplicant, topology } from '../lib/cluster.js';
import {
  badge,
  card,
  facts,
  inline,
  mono,
  muted,
  nodeLink,
  prose,
  unreachableNotice,
  untrusted,
} from '../lib/components.js';
import { addListener, sectionButtons } from '../lib/config-dialogs.js';
import { h } from '../lib/dom.js';
import { addButton } from '../lib/form.js';
import { capitalise, count, printable, yesNo } from '../lib/format.js';
import { anonymousAccess, chainSteps, watchListeners } from '../lib/listeners.js';
import { live } from '../lib/resource.js';
import { column, countColumn, table } from '../lib/table.js';

/** @import { Fact } from '../lib/components.js' */
/** @import { Listener, NodeListeners, Section } from '../lib/listeners.js' */
/** @import { TableSpec } from '../lib/table.js' */

/** @type {Record<string, string>} */
const TRANSPORTS = {
  tcp: 'TCP',
  tls: 'TLS',
  ws: 'WebSocket',
  wss: 'WebSocket with TLS',
  quic: 'QUIC',
};

/** @type {TableSpec<Api.ListenerInfo & {node: string}>} */
const LISTENERS = {
  label: 'Listeners',
  key: ({ node, name }) => `${node} ${name}`,
  empty: ['No listeners', 'No node is serving MQTT clients.', 'port'],
  columns: [
    column('Listener', ({ name }) => h('strong', untrusted(name))),
    column('Node', ({ node }) => nodeLink(node)),
    column('Transport', ({ name }) => TRANSPORTS[name.split('.')[0]]),
    column('Address', ({ address }) => mono(address)),
    countColumn('Connections', ({ connections }) => connections),
  ],
};

/** @param {AbortSignal} signal */
export function listenersPage(signal) {
  const { resource, picker } = watchListeners(signal);
  /** @param {NodeListeners} data */
  const cards = (data) => data.listeners.map((listener) => settingsCard(data, listener));
  return {
    description: 'Where clients connect. Listeners change without a restart.',
    actions: addButton('Add listener', () => addListener(Object.entries(TRANSPORTS))),
    content: [
      card(
        { title: 'Open listeners', note: 'On all nodes' },
        live(topology, signal, openListeners),
      ),
      card({ title: 'Settings', note: 'Each node has its own' }, picker),
      live(resource, signal, (data) => h('div.settings', cards(data))),
    ],
  };
}

/** @param {Api.Topology} topology */
function openListeners({ nodes }) {
  const silent = nodes.filter((node) => isReplicant(node) && !node.details);
  const rows = nodes.flatMap(({ name, details }) => {
    const listeners = details?.broker?.listeners ?? [];
    return listeners.map((listener) => ({ ...listener, node: name }));
  });
  return [unreachableNotice(silent.map((node) => node.name)), table(LISTENERS, rows)];
}

/**
 * @param {NodeListeners} data
 * @param {Listener} listener
 */
function settingsCard({ node, entries }, listener) {
  const { name, settings } = listener;
  const header = { title: name, note: `On ${printable(node)}` };
  const optional = ['bind', 'authenticators', 'tenant'];
  if (settings.cert) optional.push('client_ca', 'crl');
  if (settings.path) optional.push('allowed_origins');
  const buttons = sectionButtons(`listeners.${name}`, entries, optional);
  if (!settings.enabled) {
    const advice = prose(`To open it, set \`listeners.${name}.enabled = true\`.`);
    return card({ ...header, actions: [badge('Disabled'), buttons] }, h('p.explanation', advice));
  }
  const encryption = settings.cert
    ? badge(`TLS ${settings.min_tls_version ?? '1.3'} or later`, 'good')
    : badge('Not encrypted', 'warn');
  return card(
    { ...header, actions: [encryption, buttons] },
    facts([
      ['Address', mono(settings.bind)],
      settings.tenant && ['Tenant', mono(settings.tenant)],
      ['Authenticators', chainSteps(listener)],
      ['Anonymous clients', anonymousAccess(listener)],
      ...transportFacts(settings),
      ['Connections', limit(settings.max_connections, '')],
      ['From one address', limit(settings.max_connections_per_address, '')],
      ['New connections', limit(settings.max_connect_rate, '/s')],
      ['Publishes per client', limit(settings.max_messages_rate, '/s')],
      ['Bytes per client', limit(settings.max_bytes_rate, '/s')],
      ['Time to send CONNECT', settings.first_packet_timeout],
    ]),
  );
}

/**
 * @param {Section} settings
 * @returns {Fact[]}
 */
function transportFacts(settings) {
  const { cert, verify, client_ca: ca, crl, path, allowed_origins: origins = [] } = settings;
  return [
    cert && ['Server certificate', mono(cert)],
    cert && ['Client certificates', verify === 'none' ? 'Not requested' : capitalise(verify)],
    ca && ['Client CA', mono(ca)],
    crl && ['Revocation lists', mono(crl)],
    path && ['Path', mono(path)],
    path && ['Allowed origins', origins.length > 0 ? inline([origins].flat().map(mono)) : 'Any'],
    ['PROXY protocol', yesNo(settings.proxy_protocol)],
  ];
}

/**
 * @param {string | number} value
 * @param {string} unit
 */
function limit(value, unit) {
  if (value === 'off') return muted('No limit');
  return `Up to ${typeof value === 'number' ? count(value) : value}${unit}`;
}
