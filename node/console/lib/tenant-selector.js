/** Lets the cluster's operator choose the tenant on which the pages act. */

import { muted, untrusted } from './components.js';
import { openDialog } from './dialog.js';
import { descendant, h, patch } from './dom.js';
import { field } from './form.js';
import { count, printable } from './format.js';
import { icon } from './icons.js';
import { Resource, live } from './resource.js';
import { DEFAULT_TENANT, tenantHref } from './router.js';
import { api, currentTenant, isConfined } from './session.js';
import { TYPING_DELAY_MS } from './table.js';
import { tenantState } from './tenants.js';

/** Every change in this tab repeats the request at once. */
const COUNT_INTERVAL_MS = 60_000;
const MAX_CHOICES = 10;

/** @type {Resource<Api.TenantPage> | undefined} */
let firstPage;

/** Whether the cluster is known to have a tenant other than the default one. */
export function hasTenants() {
  return Boolean(firstPage?.data?.total);
}

/** For a new key or operator: asks for its `tenant`, or states that this is the current one. */
export function confinementField() {
  const tenant = currentTenant();
  if (isConfined()) return null;
  if (tenant) return h('p', 'It is confined to the tenant ', h('strong', untrusted(tenant)), '.');
  const hint = 'Confines it to this tenant. Without one, it has access to the whole cluster.';
  return hasTenants() && field('tenant', 'Tenant', { placeholder: 'Optional', hint });
}

/**
 * A button that names the current tenant. It is absent from a cluster without tenants.
 *
 * @param {AbortSignal} signal
 * @param {() => string} destination Returns the path to open in the chosen tenant.
 */
export function tenantSelector(signal, destination) {
  const element = h('div.tenant-selector');
  const tenant = currentTenant();
  const attributes = {
    type: 'button',
    class: tenant && 'info',
    'aria-label': `Tenant: ${printable(tenant ?? DEFAULT_TENANT)}`,
    onclick: () => chooseTenant(destination()),
  };
  const render = () =>
    h(
      'button.button',
      attributes,
      icon('building'),
      h('span.tenant-label', 'Tenant:'),
      untrusted(tenant ?? DEFAULT_TENANT),
    );

  /** @param {AbortSignal} request */
  const load = (request) => api.get('tenants', { limit: 1 }, request);
  firstPage = new Resource(signal, load, COUNT_INTERVAL_MS);
  firstPage.subscribe(() => patch(element, (tenant || hasTenants()) && render()), signal);
  return element;
}

/** @param {string} path */
function chooseTenant(path) {
  openDialog('Switch tenant', (close, signal) => {
    /** @type {number | undefined} */
    let timer;
    function oninput() {
      clearTimeout(timer);
      timer = setTimeout(() => matches.requery(), TYPING_DELAY_MS);
    }
    const search = field('search', 'Search', { type: 'search', placeholder: 'Name', oninput });

    /** @param {AbortSignal} request */
    function load(request) {
      const query = { search: descendant(search, 'input').value.trim(), limit: MAX_CHOICES };
      return api.get('tenants', query, request);
    }
    const matches = new Resource(signal, load, COUNT_INTERVAL_MS);

    /**
     * @param {string} name
     * @param {Api.TenantStatus} state
     */
    function choice(name, state) {
      const attributes = {
        href: tenantHref(name, path),
        'aria-current': name === (currentTenant() ?? DEFAULT_TENANT) && 'true',
        onclick: close,
      };
      const note = state !== 'active' && tenantState(state);
      return h('li', { key: name }, h('a', attributes, untrusted(name), note));
    }

    /** @param {Api.TenantPage} page */
    const choices = ({ tenants, total, next }) => [
      h(
        'ul',
        tenants.map(({ name, state }) => choice(name, state)),
      ),
      tenants.length === 0 && h('p', muted('No other tenant matches.')),
      next && h('p', muted(`The first ${tenants.length} of ${count(total)}. Search for others.`)),
    ];

    // The default tenant stays within reach even if the list cannot be loaded.
    const home = h('ul', choice(DEFAULT_TENANT, 'active'));
    return h('div.form', search, h('div.tenant-choices', home, live(matches, signal, choices)));
  });
}
