import { alarmList, severityTone } from '../lib/alarms.js';
import {
  absoluteTime,
  badge,
  card,
  mono,
  nodeLink,
  notice,
  prose,
  status,
} from '../lib/components.js';
import { capitalise, duration } from '../lib/format.js';
import { alarms } from '../lib/health.js';
import { Resource, live } from '../lib/resource.js';
import { param } from '../lib/router.js';
import { api } from '../lib/session.js';
import { column, filterBar, numberColumn, searchField, table } from '../lib/table.js';

const HISTORY = {
  label: 'Alarm history',
  key: ({ name, node, raised }) => `${name} ${node} ${raised}`,
  columns: [
    column('Raised', (alarm) => absoluteTime(alarm.raised)),
    column('Severity', ({ severity }) => badge(capitalise(severity), severityTone(severity))),
    column('Alarm', (alarm) => mono(alarm.name)),
    column('Node', (alarm) => nodeLink(alarm.node)),
    column('Summary', (alarm) => prose(alarm.summary), 'wrap'),
    column('Cleared', ({ cleared, severity }) =>
      cleared ? absoluteTime(cleared) : status('Active', severityTone(severity)),
    ),
    numberColumn('Duration', activeSeconds, duration),
  ],
};

export function alarmsPage(signal) {
  const history = new Resource(signal, loadHistory);
  return {
    description: 'What needs attention now, and what did earlier.',
    content: [
      card({ title: 'Active alarms' }, live(alarms, signal, alarmList)),
      card(
        { title: 'History', note: 'The latest 1,000 alarms that lasted a few seconds or more' },
        filterBar([searchField('Alarm, node or summary')], () => history.requery()),
        live(history, signal, historyView),
      ),
    ],
  };
}

async function loadHistory(request) {
  try {
    return await api.get('cluster/alarms/history', {}, request);
  } catch (error) {
    if (error.code === 'not_allowed') return { refusal: error };
    throw error;
  }
}

function historyView({ alarms: recorded, refusal }) {
  if (refusal) return notice('info', prose(refusal.message), refusal.hint && prose(refusal.hint));
  const search = param('search').toLowerCase();
  const matches = ({ name, node, summary }) =>
    [name, node, summary].join(' ').toLowerCase().includes(search);
  const empty = search
    ? ['No matches', 'Try other search terms.', 'search']
    : ['No alarms so far', 'An alarm stays in this list after it has cleared.', 'bell'];
  return table({ ...HISTORY, empty }, recorded.filter(matches));
}

function activeSeconds({ raised, cleared }) {
  const end = cleared ? Date.parse(cleared) : Date.now();
  return (end - Date.parse(raised)) / 1000;
}
