/** How alarms are presented on the overview and on their own page. */

import { link, notice, prose, untrusted } from './components.js';
import { h } from './dom.js';
import { capitalise } from './format.js';
import { icon } from './icons.js';
import { objectAlarmLinks } from './objects.js';

/** @param {Api.Severity} severity */
export const severityTone = (severity) => (severity === 'critical' ? 'bad' : 'warn');

/** @param {Api.Alarm[]} alarms */
export function alarmList(alarms) {
  if (alarms.length === 0) return h('p.all-clear', icon('good'), 'No active alarms');
  return alarms.map(({ name, severity, summary, action, node }) => {
    const place = node && !summary.includes(node) && [' on ', untrusted(node)];
    return notice(
      severityTone(severity),
      [capitalise(severity), place, ': ', prose(summary)],
      prose(action),
      node && [' ', link('/node', { name: node }, 'Show node')],
      objectAlarmLinks(name, summary).map((element) => [' ', element]),
    );
  });
}
