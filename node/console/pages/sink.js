import { backlogBrowser, reasonColumn } from '../lib/backlog.js';
import { linkButton } from '../lib/components.js';
import { rewindSink } from '../lib/connector-dialogs.js';
import { connectorPage } from '../lib/connectors.js';
import { button } from '../lib/form.js';
import { count } from '../lib/format.js';
import { keyFigures } from '../lib/objects.js';
import { isAdmin } from '../lib/session.js';

/** @import { View } from '../lib/backlog.js' */

/** @type {{waiting: View, dead: View}} */
const VIEWS = {
  waiting: {
    explanation: 'A message is listed here until the target accepts it.',
    columns: [],
  },
  dead: {
    explanation: 'A message that the rule or the target rejects is kept here.',
    columns: [reasonColumn('Reason')],
  },
};

/** @param {AbortSignal} signal */
export function sinkPage(signal) {
  return connectorPage(signal, {
    kind: 'sink',
    counters: { delivered: 'Delivered', skipped: 'Skipped', rejected: 'Rejected' },
    actions: (sink) =>
      isAdmin() && [
        testerLink(sink),
        sink.connector?.stream && button('Rewind', () => rewindSink(sink), { admin: true }),
      ],
    figures: (sink) => keyFigures(sink, 'Lag', deadLettersTile),
    browser: (path) => backlogBrowser(signal, path, VIEWS),
  });
}

/** @param {Api.ObjectStatistics} stats */
function deadLettersTile(stats) {
  return { label: 'Dead letters', value: count(stats.dead_letters), detail: 'to retry or purge' };
}

/** @param {Api.ObjectInfo} object */
function testerLink({ topics, connector }) {
  const selected = topics.length > 0 ? topics : ['#'];
  const filters = selected.map((filter) => JSON.stringify(filter));
  return linkButton('Test rule', 'funnel', '/rule-tester', {
    sql: connector?.sql ?? `SELECT * FROM ${filters.join(', ')}`,
    topic: sampleTopic(selected[0]),
  });
}

/**
 * A sink captures client events by their `$SYS` topics, but the tester takes their names.
 *
 * @param {string} filter
 */
function sampleTopic(filter) {
  const event = filter.match(/^\$SYS\/brokers\/\+\/clients\/\+\/(connected|disconnected)$/)?.[1];
  return event ? `$events/client/${event}` : filter.replace(/[+#]/g, 'test');
}
