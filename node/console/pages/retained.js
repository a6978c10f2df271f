import { errorNotice, mono, muted } from '../lib/components.js';
import { confirmDialog, formDialog, openDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { button, field, removeButton } from '../lib/form.js';
import { plural } from '../lib/format.js';
import { messageFacts } from '../lib/messages.js';
import { payloadPreview, payloadViewer } from '../lib/payload.js';
import { param } from '../lib/router.js';
import { api } from '../lib/session.js';
import {
  actionsColumn,
  bytesColumn,
  column,
  endpoint,
  list,
  paged,
  searchField,
} from '../lib/table.js';
import { toast } from '../lib/toast.js';

/** @param {AbortSignal} signal */
export function retainedPage(signal) {
  return {
    description: 'The last retained message of each topic, which new subscribers receive first.',
    actions: button('Delete by filter', askForFilter, { kind: 'danger', admin: true }),
    content: list(signal, paged(endpoint('retained'), 'messages'), {
      label: 'Retained messages',
      key: (message) => message.topic,
      filters: [
        searchField('Part of a topic'),
        searchField('plant/+/status', 'filter', 'Topic filter'),
      ],
      empty: ['No retained messages', 'Publish with the retain flag to store one.', 'bookmark'],
      columns: [
        column('Topic', (message) => mono(message.topic)),
        column('Payload', (message) => muted(payloadPreview(message.payload))),
        column('QoS', (message) => message.qos),
        bytesColumn('Size', (message) => message.payload.size),
        actionsColumn((message) => [
          button('View', () => showMessage(message), { kind: 'quiet' }),
          removeButton('Delete', () => deleteMessage(message)),
        ]),
      ],
    }),
  };
}

/** @param {Api.RetainedMessage} message */
function showMessage({ topic, short_topic }) {
  const content = h('div.stack', muted('Loading…'));
  openDialog('Retained message', () => content, { wide: true });
  api.get('retained/message', short_topic ? { short_topic } : { topic }).then(
    (message) => content.replaceChildren(messageFacts(message), payloadViewer(message.payload)),
    (error) => content.replaceChildren(errorNotice(error)),
  );
}

/** @param {Api.RetainedMessage} message */
function deleteMessage({ topic, short_topic }) {
  confirmDialog({
    title: 'Delete retained message',
    text: ['Delete the retained message of ', mono(topic), '? This cannot be undone.'],
    action: 'Delete',
    submit: () => deleteMatching(short_topic ? { short_topic } : { filter: topic }, true),
    done: 'Retained message deleted',
  });
}

function askForFilter() {
  formDialog({
    title: 'Delete by filter',
    fields: field('filter', 'Topic filter', {
      required: true,
      value: param('filter'),
      hint: 'The next step shows how many messages match.',
    }),
    action: 'Continue',
    submit: async ({ filter }) => ({
      filter,
      ...(await api.get('retained', { filter, limit: 1 })),
    }),
    done(matches, isAbandoned) {
      if (!isAbandoned) confirmDeleteMatching(matches);
    },
  });
}

/** @param {Api.RetainedPage & {filter: string}} matches */
function confirmDeleteMatching({ filter, total }) {
  if (total === 0) return toast('No retained message matches', mono(filter), 'info');
  confirmDialog({
    title: 'Delete retained messages',
    text: [
      'Delete ',
      h('span.stated-loss', plural(total, 'retained message')),
      ' matching ',
      mono(filter),
      '? This cannot be undone.',
    ],
    action: 'Delete',
    statedLoss: total,
    submit: (_, force) => deleteMatching({ filter }, force),
    done: (deleted) => toast(`Deleted ${plural(deleted, 'retained message')}`),
  });
}

/**
 * Repeats the request, which works for a limited time, until no matching message is left.
 *
 * @param {{filter: string} | {short_topic: string}} selector
 * @param {boolean} force
 */
async function deleteMatching(selector, force) {
  let total = 0;
  for (;;) {
    const { deleted, remaining } = await api.delete('retained', { ...selector, force });
    total += deleted;
    if (remaining === 0 || deleted === 0) return total;
  }
}
