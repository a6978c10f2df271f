import { card, codeBlock, emptyState, failureReason, notice, prose } from '../lib/components.js';
import { h, patch } from '../lib/dom.js';
import { ENCODING_OPTIONS, QOS_OPTIONS, field, fieldRow, form, submitButton } from '../lib/form.js';
import { indentJson } from '../lib/payload.js';
import { param, setParams } from '../lib/router.js';
import { EXAMPLE_RULE, ruleField, selectMistake } from '../lib/rule-field.js';
import { api, isAdmin } from '../lib/session.js';

/** @import { NoticeTone } from '../lib/components.js' */

/** @typedef {Pick<Api.RuleTest, 'sql' | 'topic' | 'payload' | 'payload_encoding'>} TestValues */

/** @type {Record<string, [NoticeTone, string]>} */
const OUTCOMES = {
  output: ['good', 'Would be delivered'],
  other_topic: ['info', 'Would not be captured'],
  filtered: ['info', 'Would be skipped'],
  dead_letter: ['bad', 'Would become a dead letter'],
};

/** @param {AbortSignal} signal */
export function ruleTesterPage(signal) {
  return {
    description: "Try a sink's rule on a sample message. Nothing is stored or sent.",
    content: isAdmin()
      ? tester(signal)
      : notice(
          'info',
          'Testing a rule needs the admin role',
          prose('`quorate sink test` needs no cluster or login.'),
        ),
  };
}

/** @param {AbortSignal} signal */
function tester(signal) {
  const rule = ruleField(param('sql') || EXAMPLE_RULE);
  const result = h('div', { role: 'status' }, noResult());

  /** @param {TestValues & Record<'qos' | 'client' | 'user', string>} values */
  async function submit({ qos, client, user, ...test }) {
    setParams({ sql: test.sql, topic: test.topic });
    const request = { ...test, qos: Number(qos), client: client || null, user: user || null };
    try {
      patch(result, describe(await api.post('rule-test', request, { signal })));
      result.scrollIntoView({ block: 'nearest' });
    } catch (error) {
      patch(result, noResult());
      selectMistake(rule, error);
      throw error;
    }
  }

  const question = form({
    fields: [rule, messageFields()],
    buttons: submitButton('Test', { admin: true }),
    submit,
  });
  return h(
    'div.columns',
    card({ title: 'Rule and message' }, question),
    card({ title: 'Result' }, result),
  );
}

function messageFields() {
  return [
    field('topic', 'Topic', {
      required: true,
      value: param('topic') || 'plant/line-1/telemetry',
      hint: prose('A topic name, or an event such as `$events/client/connected`.'),
    }),
    field('payload', 'Payload', {
      type: 'textarea',
      rows: 3,
      class: 'mono',
      value: '{"temperature": 31.5}',
    }),
    fieldRow(
      field('qos', 'QoS', { options: QOS_OPTIONS, value: '1' }),
      field('payload_encoding', 'Encoding', { options: ENCODING_OPTIONS }),
    ),
    fieldRow(
      field('client', 'Client ID', { placeholder: 'test-client' }),
      field('user', 'User name'),
    ),
  ];
}

function noResult() {
  return emptyState('No result', 'Select Test to evaluate the rule.', 'funnel');
}

/** @param {Api.RuleTestResult} result */
function describe({ outcome, output, reason }) {
  const [tone, title] = OUTCOMES[outcome];
  const outputs = output?.split('\n').map(indentJson).join('\n');
  return [notice(tone, title, reason && failureReason(reason)), outputs && codeBlock(outputs)];
}
