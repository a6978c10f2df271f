import { present } from '../lib/assert.js';
import {
  absoluteTime,
  badge,
  clientLink,
  inline,
  mono,
  muted,
  prose,
  relativeTime,
} from '../lib/components.js';
import { confirmDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { button, removeButton } from '../lib/form.js';
import { ago, bytes, count, plural } from '../lib/format.js';
import { segment } from '../lib/http.js';
import { CONTENT_COLUMNS, viewButton } from '../lib/messages.js';
import { api, isAdmin } from '../lib/session.js';
import { actionsColumn, column, endpoint, list, paged } from '../lib/table.js';
import { toast } from '../lib/toast.js';

/** @param {AbortSignal} signal */
export function delayedPage(signal) {
  return {
    description:
      'Messages that will be published later. They are listed in the order in which they arrived.',
    content: list(signal, paged(endpoint('delayed'), 'messages'), {
      label: 'Delayed messages',
      key: (message) => message.id,
      empty: [
        'No delayed messages',
        prose('Publish to `$delayed/SECONDS/TOPIC` to schedule one.'),
        'timer',
      ],
      above: (page) => page.total > 0 && summary(page),
      columns: [
        column('Due', ({ due, attempts }) =>
          inline(
            absoluteTime(present(due)),
            attempts ? badge('Retrying', 'warn') : muted(ago(present(due))),
          ),
        ),
        ...CONTENT_COLUMNS,
        column('Publisher', (message) => clientLink(message.client)),
        column('Stored', (message) => relativeTime(message.time)),
        actionsColumn((message) => [
          viewButton(message),
          isAdmin() && removeButton('Cancel', () => cancelOne(message)),
        ]),
      ],
    }),
  };
}

/** @param {Api.StoredMessagePage} page */
function summary(page) {
  return h(
    'div.card-header',
    h('div', h('h2', plural(page.total, 'message')), h('p.muted', bytes(page.bytes))),
    isAdmin() && button('Cancel all', () => cancelAll(page.total), { kind: 'danger', admin: true }),
  );
}

/** @param {Api.StoredMessageInfo} message */
function cancelOne({ id, topic }) {
  confirmDialog({
    title: 'Cancel delayed message',
    text: ['Discard the message for ', mono(topic), '? It will not be published.'],
    action: 'Discard',
    submit: () => api.delete(`delayed/${segment(present(id))}`, { force: true }),
    done: 'Delayed message cancelled',
  });
}

/** @param {number} total */
function cancelAll(total) {
  confirmDialog({
    title: 'Cancel all delayed messages',
    text: `Discard all delayed messages (currently ${count(total)})? Only those that are already due will be published.`,
    action: 'Discard',
    submit: () => api.delete('delayed', { force: true }),
    done: (result) => toast(`Cancelled ${plural(result.count, 'delayed message')}`),
  });
}
