import { card, clientLink, mono, muted, untrusted } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { EventLog, payloadColumn, timeColumn } from '../lib/event-log.js';
import { ENCODING_OPTIONS, QOS_OPTIONS, field, fieldRow, form, submitButton } from '../lib/form.js';
import { param, setParams } from '../lib/router.js';
import { api } from '../lib/session.js';
import { column, filterField } from '../lib/table.js';
import { toast } from '../lib/toast.js';

/**
 * @typedef {Pick<Api.PublishRequest, 'topic' | 'payload' | 'payload_encoding' | 'retain'>} Draft
 */

/** @param {AbortSignal} signal */
export function publishPage(signal) {
  const log = new EventLog(signal, {
    title: 'Messages',
    idle: ['Not subscribed', 'Subscribe to a topic filter to watch its messages.'],
    columns: [
      timeColumn,
      column('Topic', (message) => mono(message.topic)),
      payloadColumn,
      column('Flags', (message) => muted(untrusted(message.detail))),
      column('Publisher', (message) => clientLink(message.client)),
    ],
  });
  return {
    description: 'Send and watch messages from the browser. ACL rules do not apply here.',
    content: [
      h(
        'div.columns',
        card({ title: 'Publish' }, publishForm()),
        card({ title: 'Subscribe' }, subscribeForm(log)),
      ),
      log.element,
    ],
  };
}

function publishForm() {
  return form({
    fields: [
      filterField('topic', 'Topic', { required: true, placeholder: 'plant/line-1/setpoint' }),
      field('payload', 'Payload', { type: 'textarea', rows: 2, class: 'mono' }),
      fieldRow(
        field('qos', 'QoS', { options: QOS_OPTIONS }),
        field('payload_encoding', 'Encoding', { options: ENCODING_OPTIONS }),
        field('retain', 'Retain', { type: 'checkbox' }),
      ),
    ],
    buttons: submitButton('Publish', { iconName: 'send', admin: true }),
    /** @param {Draft & {qos: string}} message */
    async submit(message) {
      const result = await api.post('publish', { ...message, qos: Number(message.qos) });
      if (message.topic.startsWith('$delayed/')) return toast('Message scheduled');
      toast('Message published', !result.has_subscribers && 'No MQTT client is subscribed to it.');
    },
  });
}

/** @param {EventLog} log */
function subscribeForm(log) {
  const hint =
    'Shows new messages from all nodes. It only observes, so MQTT clients are unaffected.';
  return form({
    fields: field('filter', 'Topic filter', {
      required: true,
      value: param('filter') || '#',
      hint,
    }),
    buttons: submitButton('Subscribe', { iconName: 'pulse', admin: true }),
    submit({ filter }) {
      setParams({ filter });
      return log.start({ topic: filter, messages_only: true });
    },
  });
}
