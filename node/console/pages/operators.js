import { roleBadge, roleField } from '../lib/access.js';
import { badge, inline, mono, untrusted } from '../lib/components.js';
import { confirmDialog, formDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { addButton, button, field, newPasswordField, removeButton } from '../lib/form.js';
import { segment } from '../lib/http.js';
import { api, identity } from '../lib/session.js';
import { actionsColumn, column, endpoint, list, unpaged } from '../lib/table.js';
import { confinementField } from '../lib/tenant-selector.js';
import { confinement } from '../lib/tenants.js';
import { toast } from '../lib/toast.js';

const PASSWORD_HINT = 'At least 12 characters.';

/** @param {AbortSignal} signal */
export function operatorsPage(signal) {
  return {
    description: 'The accounts that can log in to this console and the admin API.',
    actions: addButton('Add operator', addOperator),
    content: list(signal, unpaged(endpoint('operators')), {
      label: 'Operators',
      key: (operator) => operator.id,
      empty: ['No operators', 'Add one to log in with a password instead of a key.', 'badge'],
      columns: [
        column('Name', (operator) =>
          inline(h('strong', untrusted(operator.id)), isOwn(operator) && badge('You')),
        ),
        column('Role', (operator) => inline(roleBadge(operator.role), confinement(operator))),
        actionsColumn((operator) => [
          button('Change password', () => changePassword(operator), { kind: 'quiet', admin: true }),
          removeButton('Remove', () => removeOperator(operator)),
        ]),
      ],
    }),
  };
}

/** @param {Api.OperatorInfo} operator */
function isOwn({ name, tenant }) {
  const prefix = tenant ? `tenant:${tenant}/` : '';
  return identity?.actor === `${prefix}operator:${name}`;
}

function addOperator() {
  formDialog({
    title: 'Add operator',
    fields: [
      field('name', 'Name', {
        required: true,
        pattern: '(?!\\.\\.?$).*',
        title: 'Any name but . and ..',
      }),
      newPasswordField('Password', PASSWORD_HINT),
      roleField(),
      confinementField(),
    ],
    action: 'Add',
    /** @param {Pick<Api.NewOperator, 'name' | 'password' | 'role'> & {tenant?: string}} values */
    submit: ({ tenant, ...operator }) => api.post('operators', operator, { query: { tenant } }),
    done: ({ id, tenant }) => toast('Operator added', tenant && ['It logs in as ', mono(id), '.']),
  });
}

/** @param {Api.OperatorInfo} operator */
function changePassword({ id, name, tenant }) {
  formDialog({
    title: 'Change password',
    text: ['This ends all logins of ', h('strong', untrusted(id)), '.'],
    fields: newPasswordField('New password', PASSWORD_HINT),
    action: 'Change password',
    submit: ({ password }) =>
      api.post(`operators/${segment(name)}/password`, { password }, { query: { tenant } }),
    done: 'Password changed',
  });
}

/** @param {Api.OperatorInfo} operator */
function removeOperator({ id, name, tenant }) {
  confirmDialog({
    title: 'Remove operator',
    text: ['Remove ', h('strong', untrusted(id)), '? This ends all logins of the account.'],
    action: 'Remove',
    submit: () => api.delete(`operators/${segment(name)}`, { tenant }),
    done: 'Operator removed',
  });
}
