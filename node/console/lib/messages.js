/** Stored messages: the columns of their tables, and their details. */

import {
  absoluteTime,
  badge,
  clientLink,
  facts,
  failureReason,
  inline,
  mono,
  muted,
  relativeTime,
  tenantLink,
  untrusted,
} from './components.js';
import { openDialog } from './dialog.js';
import { h } from './dom.js';
import { button } from './form.js';
import { bytes, count } from './format.js';
import { userName } from './mqtt.js';
import { payloadPreview, payloadViewer } from './payload.js';
import { column } from './table.js';

/** @import { Fact } from './components.js' */
/** @import { Column } from './table.js' */

const MAX_USER_PROPERTIES = 20;

/** @type {Column<Api.StoredMessageInfo>[]} */
export const CONTENT_COLUMNS = [
  column('Topic', ({ tenant, topic }) =>
    tenant ? inline(badge(tenant), mono(topic)) : mono(topic),
  ),
  column('Payload', ({ payload }) => muted(payloadPreview(payload))),
];

/**
 * In a sink over all tenants, the client can belong to another tenant than the page.
 *
 * @param {Api.StoredMessageInfo} message
 */
export function publisherLink({ tenant, client }) {
  if (!tenant || !client) return clientLink(client);
  return tenantLink(tenant, '/client', { id: client }, untrusted(client));
}

/**
 * Opens a message of a stream, queue or sink, or a delayed one.
 *
 * @param {Api.StoredMessageInfo} message
 */
export function viewButton(message) {
  const content = () =>
    h('div.stack', messageFacts(message, storageFacts(message)), payloadViewer(message.payload));
  const open = () => openDialog(`Message ${message.id ?? message.offset}`, content, { wide: true });
  return button('View', open, { kind: 'quiet' });
}

/**
 * @param {Api.StoredMessageInfo} message
 * @returns {Fact[]}
 */
function storageFacts(message) {
  const { tenant, client, time, retain, due, attempts, reason } = message;
  return [
    tenant && ['Tenant', untrusted(tenant)],
    client && ['Client', publisherLink(message)],
    retain && ['Retain', 'Yes'],
    ['Stored', absoluteTime(time)],
    due && ['Due', absoluteTime(due)],
    attempts && ['Failed attempts', attempts],
    reason && ['Last failure', failureReason(reason)],
  ];
}

/**
 * @param {Api.StoredMessageInfo | Api.RetainedMessage} message
 * @param {Fact[]} [moreFacts]
 */
export function messageFacts({ topic, qos, payload, user, expires, properties }, moreFacts = []) {
  /**
   * @param {string} label
   * @param {Maybe<string>} value
   * @returns {Fact}
   */
  const optional = (label, value) => value && [label, mono(value)];
  const userProperties = properties.user_properties ?? [];
  const shown = userProperties
    .slice(0, MAX_USER_PROPERTIES)
    .map(({ name, value }) => mono(`${name}=${value}`));
  const omitted = userProperties.length - shown.length;
  if (omitted > 0) shown.push(muted(`and ${count(omitted)} more`));
  return facts([
    ['Topic', mono(topic)],
    ['QoS', qos],
    ['Size', bytes(payload.size)],
    ['Published by', userName(user)],
    ...moreFacts,
    ['Expires', relativeTime(expires, 'Never')],
    optional('Content type', properties.content_type),
    optional('Response topic', properties.response_topic),
    optional('Correlation data', properties.correlation_data),
    shown.length > 0 && ['User properties', inline(shown)],
  ]);
}
