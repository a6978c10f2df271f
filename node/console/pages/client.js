import { banDialog, decisionNotice } from '../lib/access.js';
import {
  absoluteTime,
  badge,
  card,
  connectionStatus,
  facts,
  inline,
  link,
  linkButton,
  mono,
  muted,
  nodeLink,
  notice,
  relativeTime,
  untrusted,
} from '../lib/components.js';
import { h, patch } from '../lib/dom.js';
import { diagnosisReport } from '../lib/findings.js';
import { button, field, form, submitButton } from '../lib/form.js';
import { NONE, count, duration } from '../lib/format.js';
import {
  aclVerdict,
  backlogSize,
  confirmDrop,
  confirmKick,
  matchesTopic,
  reasonColumn,
  subscriptionOptions,
  trafficRate,
  transferDialog,
  userName,
} from '../lib/mqtt.js';
import { Resource, live, orNull } from '../lib/resource.js';
import { param } from '../lib/router.js';
import { api } from '../lib/session.js';
import { bytesColumn, column, table } from '../lib/table.js';
import { notFoundPage } from './not-found.js';

/** @import { TableSpec } from '../lib/table.js' */

/**
 * @typedef {object} ClientState
 * @property {string} id
 * @property {Maybe<string>} user
 * @property {?Api.ClientInfo} client Present if a node holds the client.
 * @property {Maybe<Api.SessionInfo>} session Present if that node responded.
 * @property {?Api.PersistentSessionInfo} stored
 * @property {Api.SubscriptionInfo[]} subscriptions
 * @property {Api.DisconnectInfo[]} disconnects Newest first.
 */

const POLL_INTERVAL_MS = 3_000;
const MAX_DISCONNECTS = 10;
const NEVER_EXPIRES_S = 0xffff_ffff;

/** @type {TableSpec<Api.SubscriptionInfo>} */
const SUBSCRIPTIONS = {
  label: 'Subscriptions',
  key: (subscription) => subscription.filter,
  empty: ['No subscriptions', null, 'target'],
  columns: [
    column('Topic filter', ({ filter }) => link('/subscribers', { filter }, mono(filter))),
    column('QoS', (subscription) => subscription.qos),
    column('Options', subscriptionOptions),
    column('Rules', aclVerdict),
  ],
};

/** @type {TableSpec<Api.PendingMessage>} */
const MESSAGES = {
  label: 'In-flight and queued messages',
  empty: ['No messages are waiting in memory', null, 'good'],
  columns: [
    column('Topic', ({ topic }) =>
      topic === null ? muted('Not kept, as it will not be sent again') : mono(topic),
    ),
    column('State', ({ state }) =>
      state === 'queued' ? badge('Queued') : badge(`Awaiting ${state.toUpperCase()}`, 'warn'),
    ),
    column('QoS', (message) => message.qos),
    column('Packet ID', (message) => message.packet_id ?? NONE, 'number'),
    bytesColumn('Size', (message) => message.size),
  ],
};

/** @type {TableSpec<Api.DisconnectInfo>} */
const DISCONNECTS = {
  label: 'Recent disconnects',
  key: ({ epoch, time }) => `${epoch} ${time}`,
  empty: ['No recent disconnects', null, 'good'],
  columns: [
    column('Time', (disconnect) => absoluteTime(disconnect.time)),
    reasonColumn,
    column('Node', (disconnect) => nodeLink(disconnect.node)),
    column('Address', (disconnect) => mono(disconnect.address)),
  ],
};

/** @param {AbortSignal} signal */
export function clientPage(signal) {
  const id = param('id');
  if (!id) return notFoundPage();
  const resource = new Resource(signal, (request) => loadClient(id, request), POLL_INTERVAL_MS);
  const actions = h('div.buttons');
  resource.subscribe(({ data }) => patch(actions, clientActions(id, data)), signal);

  /** @type {?string} */
  let address = null;
  const diagnosis = new Resource(
    signal,
    (request) => api.get('diagnosis', { client: id, address }, request),
    POLL_INTERVAL_MS,
  );
  const addressForm = form({
    label: 'Find failed handshakes',
    fields: field('address', "The device's IP address, to find its failed handshakes"),
    buttons: submitButton('Diagnose', { kind: null }),
    submit: async (values) => {
      address = values.address || null;
      diagnosis.requery();
    },
    inline: true,
  });
  return {
    actions,
    content: [
      card(
        { title: 'Diagnosis', note: 'Can this client connect, publish and receive?' },
        live(diagnosis, signal, diagnosisReport),
        h('div.topic-check', addressForm),
        topicCheck(resource),
      ),
      live(resource, signal, details),
    ],
  };
}

/**
 * @param {string} id
 * @param {AbortSignal} request
 * @returns {Promise<ClientState>}
 */
async function loadClient(id, request) {
  const [client, stored, { disconnects }] = await Promise.all([
    orNull(api.get('client', { id }, request)),
    orNull(api.get('session', { client: id }, request)),
    api.get('disconnects', { client: id, limit: MAX_DISCONNECTS }, request),
  ]);
  const session = client?.session;
  const user = session?.user ?? stored?.user;
  const subscriptions = (session ?? stored)?.subscription_details ?? [];
  return { id, user, client, session, stored, subscriptions, disconnects };
}

/**
 * @param {string} id
 * @param {ClientState} [state]
 */
function clientActions(id, state) {
  /**
   * @param {string} label
   * @param {(id: string) => void} run
   */
  const action = (label, run) => button(label, () => run(id), { kind: 'danger', admin: true });
  const isConnected = state?.session?.connected;
  return [
    linkButton('Trace this client', 'pulse', '/trace', { client: id }),
    state?.stored && button('Transfer', () => transferDialog(id), { admin: true }),
    action('Ban', banDialog),
    isConnected && action('Kick', confirmKick),
    !isConnected && (state?.client || state?.stored) && action('Drop session', confirmDrop),
  ];
}

/** @param {Resource<ClientState>} resource */
function topicCheck(resource) {
  const result = h('div', { role: 'status' });
  const question = form({
    label: 'Check a topic',
    fields: field('topic', 'Would it receive this topic?', {
      required: true,
      placeholder: 'plant/line-1/temperature',
      pattern: '[^#+]+',
      title: 'A topic name, without wildcards',
    }),
    buttons: submitButton('Check', { kind: null }),
    submit: async ({ topic }) =>
      patch(result, resource.data && (await checkTopic(resource.data, topic))),
    inline: true,
  });
  return h('div.topic-check', question, result);
}

/**
 * @param {ClientState} state
 * @param {string} topic
 */
async function checkTopic({ id, user, session, stored, subscriptions }, topic) {
  const match = subscriptions.find(({ filter }) => matchesTopic(filter, topic));
  if (!match) {
    if (subscriptions.some(({ filter }) => /^\$(stream|queue)\//.test(filter))) {
      return notice(
        'info',
        'No ordinary subscription matches',
        'It may still receive this topic through a stream or queue.',
      );
    }
    const isPartial = ((session ?? stored)?.subscriptions ?? 0) > subscriptions.length;
    return isPartial
      ? notice(
          'warn',
          'None of the listed subscriptions matches',
          link('/subscribers', { topic }, 'Check all of them'),
        )
      : notice('bad', 'None of its subscriptions matches this topic');
  }
  const address = session?.address?.replace(/^\[|\]?:\d+$/g, '');
  const query = { topic, user, client: id, address, qos: match.qos };
  return [
    notice('good', ['It matches the subscription ', mono(match.filter)]),
    decisionNotice(await api.get('acl/check', { action: 'subscribe', ...query })),
  ];
}

/** @param {ClientState} state */
function details({ client, session, stored, subscriptions, disconnects }) {
  const total = (session ?? stored)?.subscriptions ?? 0;
  const subscriptionNote =
    total > subscriptions.length && `The first ${subscriptions.length} of ${count(total)}`;
  return h(
    'div.stack',
    (session || stored) && [
      h(
        'div.columns',
        client && session && connectionCard(client, session),
        sessionCard(session, stored),
      ),
      card(
        { title: SUBSCRIPTIONS.label, note: subscriptionNote },
        table(SUBSCRIPTIONS, subscriptions),
      ),
    ],
    session && card({ title: MESSAGES.label }, table(MESSAGES, session.messages)),
    card({ title: DISCONNECTS.label }, table(DISCONNECTS, disconnects)),
  );
}

/**
 * @param {Api.ClientInfo} client
 * @param {Api.SessionInfo} session
 */
function connectionCard({ node }, session) {
  const timeout = session.keepalive_timeout_s;
  return card(
    { title: 'Connection' },
    facts([
      ['State', inline(connectionStatus(session.connected), muted(relativeTime(session.since)))],
      ['Node', nodeLink(node)],
      ['User', userName(session.user)],
      ['Address', mono(session.address)],
      ['Protocol', [`MQTT ${session.protocol} on `, untrusted(session.listener)]],
      ['Keep-alive timeout', timeout > 0 ? duration(timeout) : 'None'],
    ]),
  );
}

/**
 * @param {Maybe<Api.SessionInfo>} session
 * @param {?Api.PersistentSessionInfo} stored
 */
function sessionCard(session, stored) {
  return card(
    { title: 'Session' },
    facts([
      ['Storage', stored ? badge('Persistent', 'info') : badge('In memory')],
      ['Expires', expiry(session, stored)],
      !session && ['User', userName(stored?.user)],
      session && ['Published', trafficRate(session.published)],
      session && ['Delivered', trafficRate(session.delivered)],
      session && ['In flight', count(session.inflight)],
      session && ['Queued', count(session.queued)],
      stored && ['Backlog', backlogSize(stored.backlog)],
      session && ['Ownership epoch', count(session.epoch)],
    ]),
  );
}

/**
 * @param {Maybe<Api.SessionInfo>} session
 * @param {?Api.PersistentSessionInfo} stored
 */
function expiry(session, stored) {
  if (stored?.expires) return relativeTime(stored.expires);
  if (!session || session.expiry_s === NEVER_EXPIRES_S) return 'Never';
  return session.expiry_s > 0
    ? `${duration(session.expiry_s)} after a disconnect`
    : 'On disconnect';
}
