/** A sink's earlier rules, and the preview of an edit on its waiting messages. */

import {
  absoluteTime,
  card,
  codeBlock,
  errorNotice,
  facts,
  failureReason,
  inline,
  mono,
  muted,
  prose,
} from './components.js';
import { optionLabel } from './connector-options.js';
import { h, patch } from './dom.js';
import { button, field } from './form.js';
import { plural } from './format.js';
import { column, table } from './table.js';

/** @import { Fact } from './components.js' */
/** @import { Failure } from './http.js' */
/** @import { TableSpec } from './table.js' */

/** @type {TableSpec<Api.MessagePreview>} */
const PREVIEW_TABLE = {
  label: 'Preview',
  columns: [
    column('Topic', ({ topic }) => mono(topic)),
    column('Old', (message) => outcome(message.old), 'wrap'),
    column('New', (message) => outcome(message.new), 'wrap'),
  ],
  empty: ['No waiting messages', 'Pause the sink to collect some.'],
  hasFixedOrder: true,
};

/** @param {Api.RuleTestResult} result */
function outcome({ outcome, output, reason }) {
  if (outcome === 'output') return codeBlock(output ?? '');
  const label = outcome === 'dead_letter' ? 'Dead letter: ' : 'Skipped: ';
  return muted(label, failureReason(reason ?? ''));
}

/** @param {() => Promise<Api.EditPreview>} load Previews the values that the form has then. */
export function backlogFields(load) {
  const result = h('div', { 'aria-live': 'polite' });
  async function preview() {
    try {
      const { messages, waiting, reprocess_reason } = await load();
      const effect = reprocess_reason
        ? prose(`they get the new outcome, because ${reprocess_reason}.`)
        : 'They keep the old outcome, unless you reprocess them.';
      patch(result, [
        waiting > 0 && h('p.hint', `The sink holds ${plural(waiting, 'message')}. `, effect),
        table(PREVIEW_TABLE, messages),
      ]);
    } catch (error) {
      patch(result, errorNotice(/** @type {Failure} */ (error)));
    }
  }
  return [
    field('reprocess', 'Reprocess waiting messages', {
      type: 'checkbox',
      hint: 'Applies these settings to them too, which may skip or alter them.',
    }),
    h('div', button('Preview on waiting messages', preview)),
    result,
  ];
}

/** @param {Api.ObjectInfo} object */
export function editionsCard({ connector }) {
  const editions = connector?.editions ?? [];
  const note = 'Kept for the messages that were accepted under them';
  return editions.length > 0 && card({ title: 'Earlier editions', note }, editions.map(edition));
}

/** @param {Api.EditionInfo} info */
function edition({ replaced, topics, sql, path, options }) {
  /** @type {Fact[]} */
  const shaping = Object.entries(options).map(([name, value]) => [optionLabel(name), mono(value)]);
  return facts([
    ['Replaced', absoluteTime(replaced)],
    sql ? ['Rule', codeBlock(sql)] : ['Topic filters', inline(topics.map(mono))],
    typeof path === 'string' && ['URL path', mono(path)],
    ...shaping,
  ]);
}
