import {
  clientLink,
  connectionStatus,
  emptyState,
  mono,
  nodeLink,
  unreachableNotice,
} from '../lib/components.js';
import { h } from '../lib/dom.js';
import { field, form, submitButton } from '../lib/form.js';
import { count } from '../lib/format.js';
import { aclVerdict, isGroup, subscriptionOptions } from '../lib/mqtt.js';
import { Resource, live } from '../lib/resource.js';
import { param, setParams } from '../lib/router.js';
import { api } from '../lib/session.js';
import { column, table, tableFooter } from '../lib/table.js';

/** @import { Choice } from '../lib/form.js' */
/** @import { TableSpec } from '../lib/table.js' */

const MAX_SUBSCRIBERS = 200;

/** @type {Choice[]} */
const MODES = [
  ['topic', 'Receivers of a topic'],
  ['filter', 'Subscribers of an exact filter'],
];

/** @type {TableSpec<Api.SubscriberInfo>} */
const SUBSCRIBERS = {
  label: 'Subscribers',
  key: ({ client, subscription }) => `${client} ${subscription.filter}`,
  empty: ['No subscribers', 'No subscription on any node matches.', 'target'],
  columns: [
    column('Client ID', ({ client }) => (isGroup(client) ? mono(client) : clientLink(client))),
    column('State', (subscriber) => connectionStatus(subscriber.connected)),
    column('Node', (subscriber) => nodeLink(subscriber.node)),
    column('Subscription', ({ subscription }) => mono(subscription.filter)),
    column('QoS', ({ subscription }) => subscription.qos),
    column('Options', ({ subscription }) => subscriptionOptions(subscription)),
    column('Rules', ({ subscription }) => aclVerdict(subscription)),
  ],
};

/** @param {AbortSignal} signal */
export function subscribersPage(signal) {
  const resource = new Resource(signal, async (request) => {
    const query = { topic: param('topic'), filter: param('filter'), limit: MAX_SUBSCRIBERS };
    return query.topic || query.filter ? api.get('subscribers', query, request) : null;
  });
  const question = form({
    label: 'Find subscribers',
    fields: [
      field('text', 'Topic', {
        required: true,
        value: param('topic') || param('filter'),
        placeholder: 'plant/line-1/temperature',
      }),
      field('mode', 'Show', { options: MODES, value: param('filter') ? 'filter' : 'topic' }),
    ],
    buttons: submitButton('Find'),
    submit({ text, mode }) {
      setParams({ topic: '', filter: '', [mode]: text });
      resource.requery();
    },
    inline: true,
  });
  return {
    description: 'Who would receive a message on this topic? Offline sessions are included.',
    content: h('div.card', question, live(resource, signal, results)),
  };
}

/** @param {?Api.SubscriberList} response */
function results(response) {
  if (!response)
    return emptyState('Enter a topic', 'The search does not publish a message.', 'target');
  const { subscribers, total, unreachable } = response;
  const hasGroups = subscribers.some(({ subscription }) => isGroup(subscription.filter));
  return [
    unreachableNotice(unreachable),
    table({ ...SUBSCRIBERS, isPartial: total > subscribers.length }, subscribers),
    total > 0 &&
      tableFooter(
        h('span', `${count(subscribers.length)} shown · ${count(total)} in total`),
        hasGroups && h('span', 'Only one member of each shared group gets a message.'),
      ),
  ];
}
