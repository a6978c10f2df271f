import { banDialog } from '../lib/access.js';
import { badge, mono, relativeTime, untrusted } from '../lib/components.js';
import { confirmDialog } from '../lib/dialog.js';
import { addButton, removeButton } from '../lib/form.js';
import { capitalise } from '../lib/format.js';
import { ApiError, segment } from '../lib/http.js';
import { api } from '../lib/session.js';
import { actionsColumn, column, endpoint, list, paged } from '../lib/table.js';

/** @param {AbortSignal} signal */
export function bansPage(signal) {
  return {
    description: 'A banned client ID, user, IP address or range cannot connect to any node.',
    actions: addButton('Add ban', () => banDialog()),
    content: list(signal, paged(endpoint('bans'), 'bans'), {
      label: 'Bans',
      key: (ban) => ban.subject,
      empty: ['No bans', 'No client, user or address is banned.', 'ban'],
      columns: [
        column('Kind', ({ subject }) => badge(capitalise(subject.split(':', 1)[0]))),
        column('Value', ({ subject }) => mono(subject.slice(subject.indexOf(':') + 1))),
        column('Reason', (ban) => untrusted(ban.reason)),
        column('Ends', (ban) => relativeTime(ban.until, 'Never')),
        actionsColumn((ban) => removeButton('Lift', () => liftBan(ban))),
      ],
    }),
  };
}

/** @param {Api.BanInfo} ban */
function liftBan({ subject }) {
  confirmDialog({
    title: 'Lift ban',
    text: ['Lift the ban on ', mono(subject), '? Matching clients can connect again.'],
    action: 'Lift ban',
    submit: () => deleteBan(subject),
    done: 'Ban lifted',
  });
}

/** @param {string} subject */
async function deleteBan(subject) {
  try {
    await api.delete('bans', { subject });
  } catch (error) {
    // A core of release 0.3 takes the subject only in the path.
    if (!(error instanceof ApiError) || error.status !== 405) throw error;
    await api.delete(`bans/${segment(subject)}`);
  }
}
