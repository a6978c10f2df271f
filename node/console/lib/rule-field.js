/** The field for a sink's SQL rule. */

import { present } from './assert.js';
import { descendant } from './dom.js';
import { field } from './form.js';

export const EXAMPLE_RULE = `SELECT clientid, payload.temperature AS temperature
FROM "plant/+/telemetry"
WHERE payload.temperature > 30`;

/** @param {Maybe<string>} value */
export function ruleField(value) {
  return field('sql', 'Rule', {
    type: 'textarea',
    required: true,
    value,
    rows: 5,
    class: 'mono',
    placeholder: EXAMPLE_RULE,
    hint: 'FROM names the topics, WHERE filters the messages, and SELECT reshapes them.',
  });
}

/**
 * If `error` names a position in the rule, selects the word there.
 *
 * @param {HTMLElement} rule
 * @param {unknown} error
 */
export function selectMistake(rule, error) {
  const position =
    error instanceof Error && error.message.match(/^invalid rule: line (\d+), column (\d+)/);
  if (!position) return;
  const [line, column] = position.slice(1).map(Number);
  const control = descendant(rule, 'textarea');
  const lines = control.value.split('\n').slice(0, line);
  // The API counts code points, but a selection counts UTF-16 code units.
  const beforeColumn = [...present(lines.pop())].slice(0, column - 1).join('');
  const start = [...lines, beforeColumn].join('\n').length;
  const [word] = present(control.value.slice(start).match(/^(\w+|.?)/u));
  control.focus();
  control.setSelectionRange(start, start + word.length);
}
