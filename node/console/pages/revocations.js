import { revokeDialog } from '../lib/access.js';
import { relativeTime, untrusted } from '../lib/components.js';
import { confirmDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { addButton, button, field } from '../lib/form.js';
import { yesNo } from '../lib/format.js';
import { api } from '../lib/session.js';
import { actionsColumn, column, endpoint, list, paged } from '../lib/table.js';

/** @param {AbortSignal} signal */
export function revocationsPage(signal) {
  return {
    description: 'The names whose passwords, tokens and certificates have been revoked.',
    actions: addButton('Revoke user', () => revokeDialog()),
    content: list(signal, paged(endpoint('revocations'), 'revocations'), {
      label: 'Revocations',
      key: (revocation) => revocation.id,
      empty: ['No revocations', 'Revoke a name if its credentials have been stolen.', 'unplug'],
      columns: [
        column('Name', (revocation) => h('strong', untrusted(revocation.id))),
        column('Revoked', (revocation) => relativeTime(revocation.time)),
        column('New password', (revocation) => yesNo(revocation.new_password)),
        column('Reinstated', (revocation) => yesNo(revocation.reinstated)),
        actionsColumn((revocation) =>
          button('Reinstate', () => reinstate(revocation), { kind: 'quiet', admin: true }),
        ),
      ],
    }),
  };
}

/** @param {Api.RevocationInfo} revocation */
function reinstate({ id }) {
  confirmDialog({
    title: 'Reinstate user',
    text: [
      'Accept ',
      h('strong', untrusted(id)),
      ' again? Its revoked passwords and earlier tokens stay invalid, but any certificate of this name, and any token without an issue time, works again.',
    ],
    fields: field('undo', 'Undo the revocation', {
      type: 'checkbox',
      hint: 'This also forgets any earlier revocations of this name. All revoked passwords and tokens work again, and their delayed messages are published.',
    }),
    action: 'Reinstate',
    /** @param {{ undo: boolean }} values */
    // The checkbox is the confirmation that an undo needs.
    submit: ({ undo }) =>
      api.post('revocations/reinstate', { name: id, undo }, { query: { force: undo } }),
    done: 'User reinstated',
  });
}
