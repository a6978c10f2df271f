/**
 * Login through an OpenID Connect provider. The tab keeps a secret ticket while it is away, so only
 * the tab that started a login can finish it.
 */

import { ApiError } from './http.js';
import { anonymous, logInWithKey } from './session.js';

const STORAGE_KEY = 'quorate.oidc';

/** @typedef {{ticket: string, state: ?string, search: string, hash: string}} PendingLogin */

/** Returns the provider, or null if there is none or the node cannot tell. */
export async function findProvider() {
  const info = await anonymous.get('login/oidc').catch(() => null);
  return info?.provider ?? null;
}

export async function goToProvider() {
  const { url, ticket } = await anonymous.post('login/oidc/start');
  const state = new URL(url).searchParams.get('state');
  /** @type {PendingLogin} */
  const pending = { ticket, state, search: location.search, hash: location.hash };
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify(pending));
  location.assign(url);
}

/** Whether the provider has just sent the browser back. */
export function isCallback() {
  return new URLSearchParams(location.search).has('state');
}

/** Logs in with the provider's response, and removes that from the URL and the history. */
export async function finishLogin() {
  const response = new URLSearchParams(location.search);
  const state = response.get('state') ?? '';
  /** @type {?PendingLogin} */
  const pending = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? 'null');
  sessionStorage.removeItem(STORAGE_KEY);
  const page = `${pending?.search ?? ''}${pending?.hash || '#/'}`;
  history.replaceState(null, '', `${location.pathname}${page}`);
  // The node checks this too, but the text of a forged error must not be shown.
  if (pending?.state !== state) {
    throw new ApiError(401, 'this login was not started in this tab', 'start it again');
  }
  const code = response.get('code');
  if (!code) {
    const reason = response.get('error_description') ?? response.get('error');
    throw new ApiError(401, 'the identity provider refused the login', reason);
  }
  const login = await anonymous.post('login/oidc/finish', { ticket: pending.ticket, state, code });
  await logInWithKey(login.key);
}
