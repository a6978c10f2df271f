/** The operator's API key. It lives in sessionStorage, and open tabs hand it to new ones. */

import { ApiError, request } from './http.js';

const HANDOVER_TIMEOUT_MS = 250;

// Consoles behind one proxy share an origin, but not their keys.
const storageKey = `quorate.key:${location.pathname}`;
const tabs = new BroadcastChannel(storageKey);

let key = null;
let notify = () => {};

/** The response of `whoami`, or null without a session. */
export let identity = null;

export function isAdmin() {
  return identity?.role === 'admin';
}

/** @param {(error?: Error) => void} listener Called after every login and logout. */
export function onSessionChange(listener) {
  notify = listener;
}

export async function logInWithPassword(name, password) {
  const login = await request('POST', 'login', { body: { name, password } });
  await logInWithKey(login.key);
}

export async function logInWithKey(candidate) {
  if (!/^[!-~]+$/.test(candidate)) throw new ApiError(401, 'this is not an API key');
  identity = await request('GET', 'whoami', { key: candidate });
  key = candidate;
  sessionStorage.setItem(storageKey, key);
  notify();
}

/** Logs in with the key of this tab or of another one, if there is any. */
export async function resumeSession() {
  const known = sessionStorage.getItem(storageKey) ?? (await askOtherTabs());
  if (!known) return notify();
  try {
    await logInWithKey(known);
  } catch (error) {
    if (error.status !== 401) throw error;
    expireSession();
  }
}

export function logOut() {
  // Only the key of a login can be revoked. If that fails, it still expires within an hour.
  if (identity.operator) request('POST', 'logout', { key }).catch(() => {});
  tabs.postMessage({ type: 'logout', key });
  endSession();
}

function expireSession() {
  endSession(new ApiError(401, 'your session has ended', 'log in again to continue'));
}

function endSession(error) {
  key = null;
  identity = null;
  sessionStorage.removeItem(storageKey);
  notify(error);
}

function askOtherTabs() {
  return new Promise((resolve) => {
    tabs.addEventListener('message', ({ data }) => data.type === 'offer' && resolve(data.key));
    tabs.postMessage({ type: 'ask' });
    setTimeout(resolve, HANDOVER_TIMEOUT_MS);
  });
}

tabs.addEventListener('message', ({ data }) => {
  if (data.type === 'ask' && key) tabs.postMessage({ type: 'offer', key });
  if (data.type === 'logout' && data.key === key) endSession();
});

async function authenticated(method, path, options) {
  const usedKey = key;
  try {
    return await request(method, path, { ...options, key });
  } catch (error) {
    if (error.status === 401 && key && key === usedKey) expireSession();
    throw error;
  }
}

/** The admin API, called with the operator's key. Paths are relative to `/api/v1/`. */
export const api = {
  get: (path, query, signal) => authenticated('GET', path, { query, signal }),
  post: (path, body, signal) => authenticated('POST', path, { body, signal }),
  patch: (path, body) => authenticated('PATCH', path, { body }),
  delete: (path, query) => authenticated('DELETE', path, { query }),
};
