import { errorNotice } from '../lib/components.js';
import { h } from '../lib/dom.js';
import { field, form, submitButton } from '../lib/form.js';
import { findProvider, goToProvider } from '../lib/oidc.js';
import { logInWithKey, logInWithPassword } from '../lib/session.js';
import { logo } from '../lib/shell.js';

/** @import { Failure } from '../lib/http.js' */

/** @param {Failure} [error] */
export function loginPage(error) {
  const byPassword = form({
    label: 'Log in with a password',
    fields: [
      field('name', 'Operator name', {
        required: true,
        autocomplete: 'username',
        placeholder: 'NAME, or TENANT:NAME',
      }),
      field('password', 'Password', {
        type: 'password',
        required: true,
        autocomplete: 'current-password',
      }),
    ],
    buttons: submitButton('Log in'),
    submit: ({ name, password }) => logInWithPassword(name, password),
  });
  const byKey = form({
    label: 'Log in with a key',
    fields: field('key', 'API key', { type: 'password', required: true }),
    buttons: submitButton('Use key', { kind: null }),
    submit: ({ key }) => logInWithKey(key.trim()),
    inline: true,
  });
  findProvider().then((provider) => {
    if (!provider) return;
    byPassword.before(byProvider(provider), h('p.divider', 'or'));
    byPassword.querySelector('.primary')?.classList.remove('primary');
  });
  return h(
    'main.login',
    logo(),
    h(
      'div.card',
      h('h1', 'Log in to the console'),
      error && errorNotice(error),
      byPassword,
      h('p.divider', 'or'),
      byKey,
    ),
    h('p.muted', 'No account yet? Create one on a core:'),
    h('code', 'quorate operator add NAME --role admin'),
  );
}

/** @param {Api.OidcProvider} provider */
function byProvider({ label, console_url }) {
  const title = `Log in with ${label}`;
  // The provider returns to that URL, and another origin could not read this tab's ticket.
  const target = new URL(console_url);
  if (target.origin !== location.origin) {
    const href = `${console_url}${location.search}${location.hash}`;
    return h('a', { href }, `${title} at ${target.host}`);
  }
  return form({ label: title, fields: null, buttons: submitButton(title), submit: goToProvider });
}
