import { roleBadge, roleField } from '../lib/access.js';
import { badge, inline, untrusted } from '../lib/components.js';
import { confirmDialog, formDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { addButton, button, field, newPasswordField, removeButton } from '../lib/form.js';
import { segment } from '../lib/http.js';
import { api, identity } from '../lib/session.js';
import { actionsColumn, column, endpoint, list, unpaged } from '../lib/table.js';

const PASSWORD_HINT = 'At least 12 characters.';

/** @param {AbortSignal} signal */
export function operatorsPage(signal) {
  return {
    description: 'The accounts that can log in to this console and the admin API.',
    actions: addButton('Add operator', addOperator),
    content: list(signal, unpaged(endpoint('operators')), {
      label: 'Operators',
      key: (operator) => operator.name,
      empty: ['No operators', 'Add one to log in with a password instead of a key.', 'badge'],
      columns: [
        column('Name', ({ name }) =>
          inline(
            h('strong', untrusted(name)),
            identity?.actor === `operator:${name}` && badge('You'),
          ),
        ),
        column('Role', (operator) => roleBadge(operator.role)),
        actionsColumn(({ name }) => [
          button('Change password', () => changePassword(name), { kind: 'quiet', admin: true }),
          removeButton('Remove', () => removeOperator(name)),
        ]),
      ],
    }),
  };
}

function addOperator() {
  formDialog({
    title: 'Add operator',
    fields: [
      field('name', 'Name', { required: true }),
      newPasswordField('Password', PASSWORD_HINT),
      roleField(),
    ],
    action: 'Add',
    /** @param {Pick<Api.NewOperator, 'name' | 'password' | 'role'>} operator */
    submit: (operator) => api.post('operators', operator),
    done: 'Operator added',
  });
}

/** @param {string} name */
function changePassword(name) {
  formDialog({
    title: 'Change password',
    text: ['This ends all logins of ', h('strong', untrusted(name)), '.'],
    fields: newPasswordField('New password', PASSWORD_HINT),
    action: 'Change password',
    submit: ({ password }) => api.post(`operators/${segment(name)}/password`, { password }),
    done: 'Password changed',
  });
}

/** @param {string} name */
function removeOperator(name) {
  confirmDialog({
    title: 'Remove operator',
    text: ['Remove ', h('strong', untrusted(name)), '? This ends all logins of the account.'],
    action: 'Remove',
    submit: () => api.delete(`operators/${segment(name)}`),
    done: 'Operator removed',
  });
}
