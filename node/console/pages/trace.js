import { badge, clientLink, mono, muted, untrusted } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { EventLog, payloadColumn, timeColumn } from '../lib/event-log.js';
import { form, submitButton } from '../lib/form.js';
import { capitalise } from '../lib/format.js';
import { param, setParams } from '../lib/router.js';
import { isAdmin } from '../lib/session.js';
import { column, filterField } from '../lib/table.js';

/** @import { Tone } from '../lib/components.js' */

/** @type {Record<string, Tone>} */
const EVENT_TONES = {
  received: 'info',
  sent: 'info',
  allowed: 'good',
  connected: 'good',
  queued: 'warn',
  disconnected: 'warn',
  denied: 'bad',
  dropped: 'bad',
  refused: 'bad',
};

/** @param {AbortSignal} signal */
export function tracePage(signal) {
  const log = new EventLog(signal, {
    title: 'Events',
    idle: ['No trace is running', 'Enter a client ID, a topic filter or both.'],
    columns: [
      timeColumn,
      column('Event', ({ kind }) => badge(capitalise(kind), EVENT_TONES[kind])),
      column('Client', (event) => clientLink(event.client)),
      column('Detail', (event) => untrusted(event.detail)),
      column('Topic', (event) => mono(event.topic)),
      payloadColumn,
      column('Node', (event) => muted(untrusted(event.node))),
    ],
  });
  const question = form({
    label: 'Trace',
    fields: [
      filterField('client', 'Client ID', { placeholder: 'Any client' }),
      filterField('topic', 'Topic filter', { placeholder: 'Any topic' }),
    ],
    buttons: submitButton('Start trace', { iconName: 'pulse', admin: true }),
    submit({ client, topic }) {
      setParams({ client, topic });
      return log.start({ client: client || null, topic: topic || null });
    },
    inline: true,
  });
  if (isAdmin() && (param('client') || param('topic')))
    queueMicrotask(() => question.requestSubmit());
  return {
    description: 'Packets, ACL decisions and drops on all nodes, live until you leave this page.',
    content: [h('div.card', question), log.element],
  };
}
