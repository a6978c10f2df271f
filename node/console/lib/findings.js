/** Derives from a client's state why it might not be getting its messages. */

import { link, mono, untrusted } from './components.js';
import { ago, plural } from './format.js';
import { describeDisconnect } from './mqtt.js';

/** @import { NoticeTone } from './components.js' */
/** @import { Child } from './dom.js' */

const RECENT_MS = 5 * 60_000;
const FLAPPING_DISCONNECTS = 3;
const TONES_BY_URGENCY = ['bad', 'warn', 'good', 'info'];

/**
 * @typedef {object} ClientState
 * @property {string} id
 * @property {Maybe<string>} user
 * @property {?Api.ClientInfo} client Present if a node holds the client.
 * @property {Maybe<Api.SessionInfo>} session Present if that node responded.
 * @property {?Api.PersistentSessionInfo} stored
 * @property {Api.SubscriptionInfo[]} subscriptions
 * @property {Api.DisconnectInfo[]} disconnects Newest first.
 * @property {Api.BanInfo[]} bans The bans on its ID and its user.
 *
 * @typedef {[tone: NoticeTone, title: string, detail: Child]} Finding
 */

/**
 * @param {ClientState} state
 * @returns {Finding[]} Most urgent first.
 */
export function diagnose(state) {
  const checks = [checkBans, checkConnection, checkReconnects, checkSubscriptions, checkDelivery];
  const findings = checks.flatMap((check) => [...check(state)]);
  if (findings.every(([tone]) => tone === 'info')) {
    const detail = 'The client is connected and subscribed, and no messages are held up.';
    findings.push(['good', 'Nothing is blocking delivery', detail]);
  }
  /** @param {Finding} finding */
  const urgency = ([tone]) => TONES_BY_URGENCY.indexOf(tone);
  return findings.sort((a, b) => urgency(a) - urgency(b));
}

/**
 * @param {ClientState} state
 * @returns {Generator<Finding>}
 */
function* checkBans({ bans }) {
  for (const { subject, reason, until } of bans) {
    const title = subject.startsWith('user:') ? 'Its user is banned' : 'The client is banned';
    const end = until ? `The ban ends ${ago(until)}. ` : 'The ban has no end. ';
    const cause = reason && ['Reason: ', untrusted(reason), '. '];
    yield ['bad', title, [end, cause, link('/bans', {}, 'Show bans')]];
  }
}

/**
 * @param {ClientState} state
 * @returns {Generator<Finding>}
 */
function* checkConnection({ client, session, stored, disconnects }) {
  if (session?.connected) return;
  if (client && !session) {
    yield ['bad', 'Its node does not respond', 'The state of the connection is unknown.'];
    return;
  }
  const reason = session?.disconnect_reason ?? disconnects[0]?.reason;
  let cause = reason && describeDisconnect(reason).explanation;
  if (stored?.node_down_at) cause = `Its node went down ${ago(stored.node_down_at)}.`;

  if (session || stored) {
    const expiry = stored?.expires && ` The session expires ${ago(stored.expires)}.`;
    yield [
      'warn',
      'The client is offline',
      [cause, ' Its session is kept for its return.', expiry],
    ];
  } else if (cause) {
    const detail = `${cause} Without a session, no messages are kept for it.`;
    yield ['bad', 'The client is offline and has no session', detail];
  } else {
    const detail = 'Check the ID, or trace it to see whether its connections are refused.';
    yield ['bad', 'No node knows this client', detail];
  }
}

/**
 * @param {ClientState} state
 * @returns {Generator<Finding>}
 */
function* checkReconnects({ disconnects }) {
  const recent = disconnects.filter(({ time }) => Date.now() - Date.parse(time) < RECENT_MS);
  const takeovers = recent.filter(({ reason }) => reason === 'takenover');
  if (takeovers.length > 1) {
    const detail = `It was taken over ${takeovers.length} times in the last 5 minutes.`;
    yield ['bad', 'Several devices may share this client ID', detail];
  } else if (recent.length >= FLAPPING_DISCONNECTS) {
    const { explanation = '' } = describeDisconnect(recent[0].reason);
    const detail = `It disconnected ${recent.length} times in the last 5 minutes. ${explanation}`;
    yield ['warn', 'The client reconnects often', detail];
  }
}

/**
 * @param {ClientState} state
 * @returns {Generator<Finding>}
 */
function* checkSubscriptions({ id, user, session, stored, subscriptions }) {
  if (!session && !stored) return;
  if (subscriptions.length === 0) {
    yield ['warn', 'It has no subscriptions', 'It receives nothing until it subscribes.'];
    return;
  }
  const denied = subscriptions.filter(({ allowed }) => allowed === false);
  if (denied.length > 0) {
    const { filter } = denied[0];
    const query = { action: 'subscribe', topic: filter, user, client: id };
    const detail = [mono(filter), ' receives nothing. ', link('/rules', query, 'Find the rule')];
    yield ['bad', `The rules deny ${plural(denied.length, 'subscription')}`, detail];
  }
  if (subscriptions.every(({ qos }) => qos === 0)) {
    const detail = 'Messages may be dropped while the client is offline or slow.';
    yield ['info', 'All of its subscriptions use QoS 0', detail];
  }
  if (session?.connected && session.expiry_s === 0) {
    const detail = 'Messages that are published while it is offline are not kept for it.';
    yield ['info', 'Its session ends with the connection', detail];
  }
}

/**
 * @param {ClientState} state
 * @returns {Generator<Finding>}
 */
function* checkDelivery({ session, stored }) {
  const waiting = Math.max(session?.queued ?? 0, stored?.backlog?.messages ?? 0);
  if (waiting === 0) return;
  const title = `${plural(waiting, 'message')} waiting`;
  if (!session?.connected) {
    yield ['info', title, 'Delivery resumes when the client reconnects without a clean start.'];
  } else if (session.queued > 0 && session.inflight > 0) {
    const detail = `The client has yet to acknowledge ${plural(session.inflight, 'message')}.`;
    yield ['warn', title, `${detail} More are sent as it does so.`];
  } else if (session.queued > 0) {
    yield ['warn', title, 'The client reads more slowly than messages arrive.'];
  } else {
    yield ['info', title, 'They are being delivered from the message log.'];
  }
}
