/** An object's largest publishers, and purging the messages of one. */

import { card, clientLink, link, muted, notice, prose, untrusted } from './components.js';
import { confirmDialog } from './dialog.js';
import { h } from './dom.js';
import { field, removeButton } from './form.js';
import { NONE, plural } from './format.js';
import { segment } from './http.js';
import { api, isAdmin } from './session.js';
import { actionsColumn, column, numberColumn, table } from './table.js';
import { toast } from './toast.js';

/** @import { Column } from './table.js' */

/** @typedef {{user?: Maybe<string>, client?: Maybe<string>}} Publisher */

/** @type {Column<Api.PublisherShare>} */
const SHARE_COLUMN = numberColumn(
  'Share',
  (share) => share.percent,
  (percent) => `${percent}%`,
);

/**
 * Repeats a request that retries or purges until it is complete, and returns the total count.
 *
 * @param {(from: Maybe<string>) => Promise<Api.BulkResult>} send
 */
export async function untilComplete(send) {
  let result = await send(null);
  let total = result.count;
  while (result.next) {
    result = await send(result.next);
    total += result.count;
  }
  return total;
}

/**
 * Names the publisher at fault, if the object is short of space.
 *
 * @param {Api.ObjectInfo} object
 */
export function faultNotice({ status, overflow, largest_publishers: [largest] = [] }) {
  const isFilling = status.includes('filling') || status.includes('full');
  // Such an object lists the publishers that paid for its latest eviction.
  const hasEvicted = status.includes('dropping') && overflow !== 'refuse';
  if (!largest || !(isFilling || hasEvicted)) return null;
  const verb = isFilling ? 'are' : 'were';
  const title = `${largest.percent}% of its messages ${verb} from ${largest.description}`;
  return notice('warn', prose(title), largest.remedy && prose(largest.remedy));
}

/** @param {Api.ObjectInfo} object */
export function publisherCards(object) {
  const { kind, name, largest_publishers = [], dead_letter_publishers = [] } = object;
  /** @param {Api.PublisherShare} share */
  const purge = (share) => isAdmin() && removeButton('Purge', () => purgePublisher(object, share));
  /** @param {Api.PublisherShare} share */
  const browse = ({ user, client }) =>
    link(`/${kind}`, { name, view: 'dead-letters', user, client }, 'Show');
  const cards = [
    sharesCard(object, 'Largest publishers', largest_publishers, purge),
    sharesCard(object, 'Publishers of dead letters', dead_letter_publishers, browse),
  ].filter(Boolean);
  return cards.length > 0 && h('div.stack', { key: 'publishers' }, cards);
}

/**
 * In a sink over all tenants, `a:b` is the client `b` of the tenant `a` if that exists, and otherwise
 * a client of the default tenant. A share does not tell which, so such an ID gets no link.
 *
 * @param {Api.ObjectInfo} object
 * @param {Maybe<string>} client
 */
function clientCell({ all_tenants }, client) {
  return all_tenants && client?.includes(':') ? untrusted(client) : clientLink(client);
}

/**
 * @param {Api.ObjectInfo} object
 * @param {string} title
 * @param {Api.PublisherShare[]} shares
 * @param {Column<Api.PublisherShare>['cell']} action
 */
function sharesCard(object, title, shares, action) {
  if (shares.length === 0) return null;
  /** @type {Column<Api.PublisherShare>[]} */
  const columns = [
    column('User', ({ user }) => untrusted(user)),
    column('Client', ({ client }) => clientCell(object, client)),
    SHARE_COLUMN,
    // Nothing selects the messages of the broker and the admin API.
    actionsColumn((share) => (share.user || share.client ? action(share) : muted(NONE))),
  ];
  return card(
    { title },
    table({ label: title, columns, empty: [title], hasFixedOrder: true }, shares),
  );
}

/**
 * @param {Api.ObjectInfo} object
 * @param {Publisher} [publisher] The initial values of the form.
 */
export function purgePublisher({ kind, name }, publisher = {}) {
  if (kind === 'source') return;
  /** @type {`${typeof kind}s/{}/messages`} */
  const path = `${kind}s/${segment(name)}/messages`;
  confirmDialog({
    title: "Purge a publisher's messages",
    text: 'Give a user, a client ID or both. The messages are counted before they are deleted.',
    fields: [
      field('user', 'User', { value: publisher.user }),
      field('client', 'Client ID', { value: publisher.client }),
    ],
    action: 'Purge',
    submit: ({ user, client }, force) =>
      untilComplete((from) => api.delete(path, { user, client, from, force })),
    done: (total) => toast(`Purged ${plural(total, 'message')}`),
  });
}
