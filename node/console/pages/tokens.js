import { mono, nodeLink, prose, relativeTime, status } from '../lib/components.js';
import { confirmDialog, formDialog, secretDialog } from '../lib/dialog.js';
import { addButton, field, removeButton } from '../lib/form.js';
import { capitalise } from '../lib/format.js';
import { segment } from '../lib/http.js';
import { api } from '../lib/session.js';
import { actionsColumn, column, endpoint, list, unpaged } from '../lib/table.js';

/** @import { Choice } from '../lib/form.js' */

/** @type {Choice<Api.TokenRole>[]} */
const ROLES = [
  ['replicant', 'Replicant: reusable until it expires'],
  ['core', 'Core: works once'],
];
/** @type {Choice[]} */
const LIFETIMES = [
  ['900', '15 minutes'],
  ['3600', '1 hour'],
  ['86400', '1 day'],
  ['604800', '7 days'],
];

/** @param {AbortSignal} signal */
export function tokensPage(signal) {
  return {
    description: 'A join token admits a new node to the cluster.',
    actions: addButton('Create token', createToken),
    content: list(signal, unpaged(endpoint('tokens')), {
      label: 'Join tokens',
      key: (token) => token.id,
      empty: ['No join tokens', 'Create one to add a core or a replicant.', 'ticket'],
      columns: [
        column('ID', (token) => mono(token.id)),
        column('Role', (token) => capitalise(token.role)),
        column('State', ({ state }) =>
          status(capitalise(state), state === 'valid' ? 'good' : 'neutral'),
        ),
        column('Expires', (token) => relativeTime(token.expires)),
        column('Created on', (token) => nodeLink(token.created_by)),
        column('Used by', (token) => nodeLink(token.used_by)),
        actionsColumn((token) => removeButton('Revoke', () => revokeToken(token))),
      ],
    }),
  };
}

function createToken() {
  formDialog({
    title: 'Create join token',
    fields: [
      field('role', 'Role', { options: ROLES }),
      field('ttl', 'Valid for', { options: LIFETIMES, value: '3600' }),
    ],
    action: 'Create',
    /** @param {{role: Api.TokenRole, ttl: string}} values */
    submit: ({ role, ttl }) => api.post('tokens', { role, ttl_s: Number(ttl) }),
    done({ token, role }) {
      const usage =
        role === 'core'
          ? 'On the new core, run `quorate node join --core NAME@HOST --token TOKEN`.'
          : 'Set `node.token` to it in the configuration of the new replicant.';
      secretDialog('Join token created', token, prose(usage));
    },
  });
}

/** @param {Api.TokenInfo} token */
function revokeToken({ id }) {
  confirmDialog({
    title: 'Revoke join token',
    text: ['Revoke the token ', mono(id), '? No further node can join with it.'],
    action: 'Revoke',
    submit: () => api.delete(`tokens/${segment(id)}`),
    done: 'Token revoked',
  });
}
