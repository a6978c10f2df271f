import { backlogBrowser, reasonColumn } from '../lib/backlog.js';
import { linkButton, relativeTime } from '../lib/components.js';
import { count, plural } from '../lib/format.js';
import { subscribablePage } from '../lib/objects.js';
import { column, countColumn } from '../lib/table.js';

/** @import { MessageColumn, View } from '../lib/backlog.js' */

/** @type {MessageColumn[]} */
const FAILURE_COLUMNS = [
  countColumn('Failed attempts', (message) => message.attempts),
  reasonColumn('Last failure'),
];

/** @type {{waiting: View, dead: View}} */
const VIEWS = {
  waiting: {
    explanation: 'A message is listed here until a consumer acknowledges it.',
    columns: [...FAILURE_COLUMNS, column('Retry due', (message) => relativeTime(message.due))],
  },
  dead: {
    explanation: 'A message that fails every attempt is kept here.',
    columns: FAILURE_COLUMNS,
  },
};

/** @param {AbortSignal} signal */
export function queuePage(signal) {
  return subscribablePage(signal, {
    kind: 'queue',
    actions: ({ name }) =>
      linkButton('Show consumers', 'chip', '/subscribers', { filter: `$queue/${name}` }),
    tile: (stats, { delivery }) => ({
      label: 'Dead letters',
      value: count(stats.dead_letters),
      detail: `limit: ${plural(delivery?.max_attempts, 'attempt')}`,
    }),
    examples: (name) => [
      [
        'Subscribe with QoS 1, and send the PUBACK when the work is done. A timeout or a PUBACK with an error fails the attempt.',
        `$queue/${name}/#`,
      ],
      [
        'Try it. This removes the messages that it prints.',
        `mosquitto_sub -q 1 -t '$queue/${name}/#'`,
      ],
    ],
    browser: (path) => backlogBrowser(signal, path, VIEWS),
  });
}
