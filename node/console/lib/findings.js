/** Shows the API's diagnosis of a client. */

import { facts, inline, mono, notice, prose, relativeTime, untrusted } from './components.js';
import { h } from './dom.js';
import { plural } from './format.js';

/** @import { NoticeTone } from './components.js' */

/** @type {Record<Api.FindingSeverity, NoticeTone>} */
const TONES = { critical: 'bad', warning: 'warn', info: 'info' };

/** @param {Api.Diagnosis} diagnosis */
export function diagnosisReport({ findings, checked, unchecked, recorded_since }) {
  return [
    ...findings.map(findingNotice),
    findings.length === 0 && notice('info', 'No findings in what was checked'),
    h(
      'div.coverage',
      facts([
        ['Checked', prose(checked.join(', '))],
        ['Not checked', unchecked.map((gap) => h('p', prose(gap)))],
        ['Records began', relativeTime(recorded_since)],
      ]),
    ),
  ];
}

/** @param {Api.Finding} finding */
function findingNotice({ severity, summary, action, examples, occurrences }) {
  const lines = [
    ...examples.map(({ topic, detail }) => inline(topic && mono(topic), detail && prose(detail))),
    occurrences && describeOccurrences(occurrences),
    prose(action),
  ];
  const detail = lines.filter(Boolean).map((line) => h('span.notice-line', line));
  return notice(TONES[severity], prose(summary), detail);
}

/** @param {Api.Occurrences} occurrences */
function describeOccurrences({ count, last, node, address }) {
  return [
    `Seen ${plural(count, 'time')}, last `,
    relativeTime(last),
    ' on ',
    untrusted(node),
    address && [', from ', mono(address)],
  ];
}
