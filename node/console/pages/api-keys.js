import { lifetimeField, roleBadge, roleField } from '../lib/access.js';
import {
  absoluteTime,
  badge,
  inline,
  mono,
  prose,
  relativeTime,
  untrusted,
} from '../lib/components.js';
import { confirmDialog, formDialog, secretDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { addButton, field, removeButton } from '../lib/form.js';
import { segment } from '../lib/http.js';
import { api, identity } from '../lib/session.js';
import { actionsColumn, column, endpoint, list, unpaged } from '../lib/table.js';
import { confinementField } from '../lib/tenant-selector.js';
import { confinement } from '../lib/tenants.js';

/** @param {AbortSignal} signal */
export function apiKeysPage(signal) {
  return {
    description: 'Keys give scripts and tools access to the admin API.',
    actions: addButton('Create API key', createKey),
    content: list(signal, unpaged(endpoint('api-keys')), {
      label: 'API keys',
      key: (key) => key.id,
      empty: ['No API keys', 'Create one for each tool that calls the API.', 'key'],
      columns: [
        column('Name', (key) =>
          inline(h('strong', untrusted(key.name)), isOwn(key) && badge('In use here')),
        ),
        column('ID', (key) => mono(key.id)),
        column('Role', (key) => inline(roleBadge(key.role), confinement(key))),
        column('Created', (key) => absoluteTime(key.created)),
        column('Expires', (key) => relativeTime(key.expires, 'Never')),
        actionsColumn((key) => removeButton('Revoke', () => revokeKey(key))),
      ],
    }),
  };
}

/** @param {Api.ApiKeyInfo} key */
function isOwn(key) {
  return key.id === identity?.key_id;
}

function createKey() {
  formDialog({
    title: 'Create API key',
    fields: [
      field('name', 'Name', { hint: 'Identifies the key in this list and in the audit log.' }),
      roleField(),
      confinementField(),
      lifetimeField('Valid for', '2592000', 'Until it is revoked'),
    ],
    action: 'Create',
    /** @param {{name: string, role: Api.AdminRole, ttl: string, tenant?: string}} values */
    submit({ name, role, ttl, tenant }) {
      const key = { name: name || null, role, ttl_s: Number(ttl) || null };
      return api.post('api-keys', key, { query: { tenant } });
    },
    done: ({ key }) =>
      secretDialog('API key created', key, prose('Send it as `Authorization: Bearer KEY`.')),
  });
}

/** @param {Api.ApiKeyInfo} key */
function revokeKey(key) {
  const effect = isOwn(key)
    ? 'You are using it, and will be logged out.'
    : 'It stops working at once.';
  confirmDialog({
    title: 'Revoke API key',
    text: ['Revoke ', h('strong', untrusted(key.name ?? key.id)), `? ${effect}`],
    action: 'Revoke',
    submit: () => api.delete(`api-keys/${segment(key.id)}`),
    done: 'API key revoked',
  });
}
