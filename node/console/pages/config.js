import { nodeFilter } from '../lib/cluster.js';
import { badge, mono, muted, untrusted } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { field } from '../lib/form.js';
import { printable } from '../lib/format.js';
import { param } from '../lib/router.js';
import { api } from '../lib/session.js';
import { column, list, searchField } from '../lib/table.js';

const isDefault = (entry) => entry.origin === 'default';

export function configPage(signal) {
  return {
    description:
      'The values that a node is running with, and where each comes from. Secrets are redacted.',
    content: list(signal, {
      label: 'Configuration',
      load: loadEntries,
      items: 'entries',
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
    }),
  };
}

async function loadEntries({ node, search, changed }, request) {
  const { entries } = await api.get('config', { node }, request);
  const matches = ({ key, value }) =>
    `${key} ${value}`.toLowerCase().includes(search.toLowerCase());
  return { entries: entries.filter((entry) => matches(entry) && !(changed && isDefault(entry))) };
}
