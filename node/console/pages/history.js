import { absoluteTime, nodeLink } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { printable } from '../lib/format.js';
import { Resource, live } from '../lib/resource.js';
import { api } from '../lib/session.js';
import { column, countColumn, table } from '../lib/table.js';

/** @import { TableSpec } from '../lib/table.js' */

const MAX_EVENTS = 200;

/** @type {TableSpec<Api.HistoryEvent>} */
const HISTORY = {
  label: 'Membership history',
  key: (event) => event.revision,
  empty: ['No events', 'Joins, departures and failures appear here.', 'history'],
  columns: [
    column('Time', (event) => absoluteTime(event.time)),
    column('Event', (event) => h('bdi', printable(event.event, 600)), 'wrap'),
    column('Requested by', (event) => nodeLink(event.by)),
    countColumn('Revision', (event) => event.revision),
  ],
};

/** @param {AbortSignal} signal */
export function historyPage(signal) {
  /** @param {AbortSignal} request */
  const load = (request) => api.get('cluster/history', { limit: MAX_EVENTS }, request);
  /** @param {Api.HistoryEvent[]} events */
  const render = (events) => table(HISTORY, events.toReversed());
  return {
    description: 'Nodes that joined, left, went down or came back, newest first.',
    content: h('div.card', live(new Resource(signal, load), signal, render)),
  };
}
