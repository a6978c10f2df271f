import { warnOfHeldBack } from '../lib/access.js';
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
  untrusted,
} from '../lib/components.js';
import { confirmDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { button, removeButton } from '../lib/form.js';
import { ago, bytes, count, plural } from '../lib/format.js';
import { segment } from '../lib/http.js';
import { CONTENT_COLUMNS, viewButton } from '../lib/messages.js';
import { untilComplete } from '../lib/publishers.js';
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
        column('Due', (message) => inline(absoluteTime(present(message.due)), status(message))),
        ...CONTENT_COLUMNS,
        column('Publisher', (message) => clientLink(message.client)),
        column('Stored', (message) => relativeTime(message.time)),
        actionsColumn((message) => [
          viewButton(message),
          isAdmin() && releaseButton(message),
          isAdmin() && cancelPublisherButton(message),
          isAdmin() && removeButton('Cancel', () => cancelOne(message)),
        ]),
      ],
    }),
  };
}

/** @param {Api.StoredMessageInfo} message */
function status({ due, attempts, held_back: reason }) {
  if (reason) return badge(`Held back: ${reason}`, 'warn');
  return attempts ? badge('Retrying', 'warn') : muted(ago(present(due)));
}

/** @param {Api.StoredMessageInfo} message */
function releaseButton({ user, held_back: reason }) {
  if (!user || (reason !== 'user revoked' && reason !== 'password changed')) return null;
  return button('Release', () => release(user), { kind: 'quiet', admin: true });
}

/** @param {Api.StoredMessageInfo} message */
function cancelPublisherButton({ user, client }) {
  if (!client) return null;
  const cancel = () =>
    confirmDialog({
      title: 'Purge publisher',
      text: ['Discard all delayed messages of ', mono(client), '? They are counted first.'],
      action: 'Discard',
      submit: (_, force) =>
        untilComplete((from) => api.delete('delayed/matching', { user, client, from, force })),
      done: (total) => toast(`Cancelled ${plural(total, 'delayed message')}`),
    });
  return button('Purge publisher', cancel, { kind: 'quiet', admin: true });
}

/** @param {string} user */
function release(user) {
  confirmDialog({
    title: 'Release delayed messages',
    text: [
      'Publish all messages that ',
      h('strong', untrusted(user)),
      ' has scheduled with earlier credentials? Those that are overdue follow within a minute.',
    ],
    action: 'Release',
    submit: () => api.post('delayed/release', { user }),
    done(result) {
      toast(`Released ${plural(result.released?.messages ?? 0, 'delayed message')}`);
      warnOfHeldBack(result);
    },
  });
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
    text: [
      'Discard all delayed messages ',
      h('span.stated-loss', `(currently ${count(total)})`),
      '? Those that are just being published are spared.',
    ],
    action: 'Discard',
    statedLoss: total,
    submit: (_, force) => untilComplete((from) => api.delete('delayed', { from, force })),
    done: (cancelled) => toast(`Cancelled ${plural(cancelled, 'delayed message')}`),
  });
}
