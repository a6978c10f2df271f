/**
 * Locations are `?tenant=NAME#/path?query`. IDs and topics go in the query, where any text is safe.
 *
 * The tenant precedes the hash, so every link keeps it, and changing it loads the document again.
 * No action that takes several requests can therefore start in one tenant and end in another.
 */

/** @typedef {Record<string, Maybe<string | number | boolean>>} Params */

export const DEFAULT_TENANT = 'default';

/**
 * Returns `?name=value&...` for the parameters that have a value, or '' if none has.
 *
 * @param {Params} [params]
 */
export function queryString(params = {}) {
  const entries = Object.entries(params)
    .map(([name, value]) => [name, String(value ?? '')])
    .filter(([, value]) => value !== '');
  return entries.length > 0 ? `?${new URLSearchParams(entries)}` : '';
}

/**
 * @param {string} path
 * @param {Params} [params]
 */
export function href(path, params) {
  return `#${path}${queryString(params)}`;
}

/**
 * Like `href`, for a page of any tenant.
 *
 * @param {string} tenant
 * @param {string} path
 * @param {Params} [params]
 */
export function tenantHref(tenant, path, params) {
  const query = tenant === DEFAULT_TENANT ? '' : queryString({ tenant });
  return `./${query}${href(path, params)}`;
}

/** The tenant that the location names, or null for the default one. */
export function selectedTenant() {
  const name = new URLSearchParams(location.search).get('tenant');
  return name && name !== DEFAULT_TENANT ? name : null;
}

export function currentPath() {
  return location.hash.slice(1).split('?')[0] || '/';
}

function currentParams() {
  return new URLSearchParams(location.hash.replace(/^[^?]*/, ''));
}

/**
 * Returns a parameter of the current location, or '' if it is absent.
 *
 * @param {string} name
 */
export function param(name) {
  return currentParams().get(name) ?? '';
}

/**
 * Records the state of the current page in the URL, without loading the page again.
 *
 * @param {Params} changes
 */
export function setParams(changes) {
  const params = { ...Object.fromEntries(currentParams()), ...changes };
  history.replaceState(null, '', href(currentPath(), params));
}
