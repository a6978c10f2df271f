/** Dialogs that change the listeners and authenticators of the whole cluster. */

import { topology } from './cluster.js';
import { mono, nodeLinks, notice, prose } from './components.js';
import { confirmDialog, formDialog, openDialog } from './dialog.js';
import { h } from './dom.js';
import { button, field, fieldRow, foldedFields, removeButton } from './form.js';
import { segment } from './http.js';
import { section as readSection } from './listeners.js';
import { api } from './session.js';
import { toast } from './toast.js';

/** @import { Choice } from './form.js' */
/** @import { Section } from './listeners.js' */

const SCOPE = 'This applies to all nodes, and overrides their files. If one fails, none changes.';
const SECRET_KEY = /^(secret|extra_secrets|password|headers(\..*)?)$/;

/** @type {Record<string, string>} */
const PLACEHOLDERS = {
  authenticators: 'jwt, password',
  claims: '{ device = "${clientid}" }',
  headers: '{ x-api-key = "KEY" }',
  body: '{ user = "${username}" }',
};

/**
 * Sets the keys of `section` that differ from `initial`, all in one change. Returns null if there
 * are none.
 *
 * @param {string} section
 * @param {Record<string, string>} entered
 * @param {boolean | undefined} force
 * @param {Record<string, string>} [initial]
 */
function setChanged(section, entered, force, initial = {}) {
  const changed = Object.entries(entered).filter(([key, text]) => text !== (initial[key] ?? ''));
  if (changed.length === 0) return null;
  const values = Object.fromEntries(changed.map(([key, text]) => [`${section}.${key}`, text]));
  return api.post('cluster/config', { values }, { query: { force } });
}

/** @param {Choice[]} kinds */
export function addListener(kinds) {
  formDialog({
    title: 'Add listener',
    text: SCOPE,
    fields: [
      fieldRow(
        field('kind', 'Transport', { options: kinds }),
        field('name', 'Name', { required: true, placeholder: 'devices' }),
      ),
      field('bind', 'Address', { required: true, placeholder: '0.0.0.0:1884' }),
      field('authenticators', 'Authenticators', {
        placeholder: PLACEHOLDERS.authenticators,
        hint: 'By default, all that are configured.',
      }),
      foldedFields(
        'Files for TLS and QUIC, on each node',
        field('cert', 'Server certificate'),
        field('key', 'Private key'),
        field('client_ca', 'Client CA'),
      ),
    ],
    action: 'Add',
    submit({ kind, name, ...keys }, force) {
      const id = `${kind}.${name.trim()}`;
      // The API only sets keys, so it would change that listener.
      if (isOpen(id)) throw new Error(`the listener \`${id}\` already exists; edit it instead`);
      return setChanged(`listeners.${id}`, keys, force);
    },
    done: (outcome) => showOutcome('Listener added', outcome),
  });
}

/**
 * Whether any node is known to have this listener open.
 *
 * @param {string} id Such as `tcp.default`.
 */
function isOpen(id) {
  const nodes = topology.data?.nodes ?? [];
  const listeners = nodes.flatMap(({ details }) => details?.broker?.listeners ?? []);
  return listeners.some(({ name }) => name === id);
}

/**
 * The buttons that change one listener or authenticator.
 *
 * @param {string} section
 * @param {Api.ConfigEntry[]} entries A node's configuration.
 * @param {string[]} optional See `editSection`.
 */
export function sectionButtons(section, entries, optional) {
  const prefix = `${section}.`;
  const edit = () => editSection(section, readSection(entries, prefix), optional);
  const isSet = entries.some(({ key, origin }) => key.startsWith(prefix) && origin === 'cluster');
  return [
    button('Edit', edit, { kind: 'quiet', admin: true }),
    isSet && removeButton('Unset', () => unsetSection(section)),
  ];
}

/**
 * Has a field for every key that the node reports, so that a new key needs no code here.
 *
 * @param {string} section
 * @param {Section} settings
 * @param {string[]} optional The keys that a node reports only if they are set.
 */
function editSection(section, settings, optional) {
  /** @type {Record<string, string>} */
  const initial = {};
  for (const [key, value] of Object.entries(settings)) {
    if (SECRET_KEY.test(key)) continue;
    initial[key] = typeof value === 'string' ? value : JSON.stringify(value);
  }
  /** @param {string} key */
  const keyField = (key) =>
    field(key, key, {
      value: initial[key],
      'data-verbatim': true,
      type: SECRET_KEY.test(key) ? 'password' : 'text',
      autocomplete: SECRET_KEY.test(key) ? 'new-password' : 'off',
      placeholder: SECRET_KEY.test(key) && key in settings ? 'Unchanged' : PLACEHOLDERS[key],
    });
  formDialog({
    title: `Edit ${section}`,
    text: [SCOPE, ' To remove a value, unset it on the Configuration page.'],
    fields: [...new Set([...optional, ...Object.keys(settings)])].map(keyField),
    action: 'Save',
    submit: (entered, force) => setChanged(section, entered, force, initial),
    done: (outcome) => showOutcome('Settings saved', outcome),
  });
}

/** @param {string} section */
function unsetSection(section) {
  confirmDialog({
    title: 'Unset cluster-wide values',
    text: [
      ['Unset all values of ', mono(section), '? Each node uses its own again. '],
      'A listener that no file defines is closed, which disconnects its clients.',
    ],
    action: 'Unset',
    submit: (_, force) => api.delete(`cluster/config/${segment(section)}`, { force }),
    done: (outcome) => showOutcome('Values unset', outcome),
  });
}

/**
 * @param {string} title
 * @param {?Api.ConfigApplied} outcome
 */
export function showOutcome(title, outcome) {
  if (!outcome) return toast('Nothing to change', null, 'info');
  const { warnings, unconfirmed } = outcome;
  if (warnings.length + unconfirmed.length === 0) return toast(title);
  openDialog(title, (close) =>
    h(
      'div.form',
      warnings.map((warning) => notice('warn', prose(warning))),
      unconfirmed.length > 0 &&
        notice(
          'warn',
          ['Not confirmed by ', nodeLinks(unconfirmed)],
          'A node applies the change when it is back in contact.',
        ),
      h('div.buttons', button('Done', close, { kind: 'primary' })),
    ),
  );
}
