import { nodeFilter } from '../lib/cluster.js';
import { badge, card, mono, muted, prose, untrusted } from '../lib/components.js';
import { showOutcome } from '../lib/config-dialogs.js';
import { confirmDialog, formDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { addButton, field, removeButton } from '../lib/form.js';
import { printable } from '../lib/format.js';
import { segment } from '../lib/http.js';
import { Resource, live } from '../lib/resource.js';
import { param } from '../lib/router.js';
import { api } from '../lib/session.js';
import { actionsColumn, column, list, searchField, singlePage, table } from '../lib/table.js';

/** @import { ListQuery, TableSpec } from '../lib/table.js' */

/** @param {Api.ConfigEntry} entry */
const isDefault = (entry) => entry.origin === 'default';

/** @type {TableSpec<[string, string]>} */
const CLUSTER_VALUES = {
  label: 'Cluster-wide values',
  key: ([key]) => key,
  empty: ['None is set', null, 'sliders'],
  columns: [
    column('Key', ([key]) => mono(key)),
    column('Value', ([, value]) => mono(value)),
    actionsColumn(([key]) => removeButton('Unset', () => unsetKey(key))),
  ],
};

/** @param {AbortSignal} signal */
export function configPage(signal) {
  const cluster = new Resource(signal, (request) => api.get('cluster/config', {}, request));
  return {
    description:
      'The values that a node is running with, and where each comes from. Secrets are redacted.',
    actions: addButton('Set cluster-wide value', setKey),
    content: [
      card(
        { title: 'Cluster-wide values', note: "They take precedence over each node's own." },
        live(cluster, signal, ({ values }) => table(CLUSTER_VALUES, Object.entries(values))),
      ),
      nodeValues(signal),
    ],
  };
}

/** @param {AbortSignal} signal */
function nodeValues(signal) {
  return list(signal, singlePage(loadEntries, 'entries'), {
    label: 'Configuration',
    key: (entry) => entry.key,
    filters: [
      searchField('Key or value'),
      nodeFilter(signal, 'This node'),
      field('changed', 'Only non-default values', {
        type: 'checkbox',
        checked: param('changed') !== '',
      }),
    ],
    empty: ['No configuration'],
    columns: [
      column('Key', (entry) => mono(entry.key)),
      column('Value', (entry) => h('bdi.mono', printable(entry.value, 2000)), 'wrap'),
      column('Origin', (entry) =>
        isDefault(entry) ? muted('Default') : badge(untrusted(entry.origin), 'info'),
      ),
    ],
  });
}

/**
 * @param {ListQuery<'node' | 'search' | 'changed'>} query
 * @param {AbortSignal} request
 */
async function loadEntries({ node, search, changed }, request) {
  const { entries } = await api.get('config', { node }, request);
  /** @param {Api.ConfigEntry} entry */
  const matches = ({ key, value }) =>
    `${key} ${value}`.toLowerCase().includes(search.toLowerCase());
  return { entries: entries.filter((entry) => matches(entry) && !(changed && isDefault(entry))) };
}

function setKey() {
  const hint = 'Listeners, authenticators, limits, quotas and the log level need no restart.';
  formDialog({
    title: 'Set cluster-wide value',
    text: ['A lower limit in ', mono('sessions.*'), ' drops the queued messages that exceed it.'],
    fields: [
      field('key', 'Key', { required: true, placeholder: 'mqtt.max_inflight', hint }),
      field('value', 'Value', {
        'data-verbatim': true,
        hint: prose('Written as for `--set`, such as `64` or `20GB`.'),
      }),
    ],
    action: 'Set',
    submit: ({ key, value }, force) =>
      api.post('cluster/config', { values: { [key.trim()]: value } }, { query: { force } }),
    done: (outcome) => showOutcome('Value set', outcome),
  });
}

/** @param {string} key */
function unsetKey(key) {
  confirmDialog({
    title: 'Unset cluster-wide value',
    text: ['Unset ', mono(key), '? Each node uses its own value again.'],
    action: 'Unset',
    submit: (_, force) => api.delete(`cluster/config/${segment(key)}`, { force }),
    done: (outcome) => showOutcome('Value unset', outcome),
  });
}
