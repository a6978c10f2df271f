import { card, inline, mono, muted, prose, untrusted, usageBar } from '../lib/components.js';
import { confirmDialog, formDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { addButton, button, field, fieldRow, foldedFields, removeButton } from '../lib/form.js';
import { isNumber } from '../lib/format.js';
import { segment } from '../lib/http.js';
import { changedValues, exactSize } from '../lib/object-dialogs.js';
import { Resource, live } from '../lib/resource.js';
import { tenantHref } from '../lib/router.js';
import { api } from '../lib/session.js';
import { actionsColumn, column, endpoint, list, paged, searchField, table } from '../lib/table.js';
import { QUOTAS, tenantState } from '../lib/tenants.js';

/** @import { Column, TableSpec } from '../lib/table.js' */
/** @import { Quota } from '../lib/tenants.js' */

/**
 * @typedef {Record<Quota['name'] | 'name' | 'allowed_targets' | 'ca', string>} TextValues
 * @typedef {Partial<TextValues & {remove_ca: boolean}>} FormValues
 */

/** @param {AbortSignal} signal */
export function tenantsPage(signal) {
  const formerCas = new Resource(signal, (request) => api.get('former-cas', {}, request));
  return {
    description: 'Each tenant is a broker of its own, with its own topics, clients and users.',
    actions: [
      button('Release CA', releaseCa, { admin: true }),
      addButton('Create tenant', createTenant),
    ],
    content: [
      list(signal, paged(endpoint('tenants'), 'tenants'), {
        label: 'Tenants',
        key: (tenant) => tenant.id,
        filters: [searchField('Part of a name')],
        empty: ['No tenants', 'All clients and data belong to the default tenant.', 'building'],
        columns: [
          column('Name', (tenant) => h('strong', untrusted(tenant.name))),
          column('State', (tenant) => tenantState(tenant.state)),
          ...QUOTAS.map(quotaColumn),
          actionsColumn(tenantActions),
        ],
      }),
      live(formerCas, signal, formerCasCard),
    ],
  };
}

/** @param {Api.FormerCaPage} page */
function formerCasCard({ fingerprints, total }) {
  if (total === 0) return null;
  const extent = total > fingerprints.length ? ` The first ${fingerprints.length} are shown.` : '';
  /** @type {TableSpec<string>} */
  const spec = {
    label: 'Former CAs',
    key: (fingerprint) => fingerprint,
    empty: ['No former CAs', 'No tenant has lost a CA.', 'building'],
    columns: [
      column('Fingerprint', (fingerprint) => mono(fingerprint), 'wrap'),
      actionsColumn((fingerprint) =>
        button('Release', () => releaseFingerprint(fingerprint), { kind: 'quiet', admin: true }),
      ),
    ],
  };
  return card(
    { title: 'Former CAs', note: `Their certificates are refused.${extent}` },
    table(spec, fingerprints),
  );
}

/** @param {string} fingerprint */
function releaseFingerprint(fingerprint) {
  confirmDialog({
    title: 'Release this CA',
    text: ['Let the certificates of ', mono(fingerprint), ' enter the default tenant?'],
    action: 'Release',
    submit: () => api.post('former-cas/release', { fingerprints: [fingerprint] }),
    done: 'CA released',
  });
}

/**
 * @param {Quota} quota
 * @returns {Column<Api.TenantInfo>}
 */
function quotaColumn({ name, label, used, format }) {
  /** @param {Api.TenantInfo} tenant */
  const amount = ({ usage }) => usage && used(usage);
  /** @param {Api.TenantInfo} tenant */
  function cell(tenant) {
    const limit = tenant.quotas[name];
    if (!isNumber(limit)) return format(amount(tenant));
    return h(
      'span.usage.quota',
      h('span', format(amount(tenant)), muted(` of ${format(limit)}`)),
      usageBar(amount(tenant), limit),
    );
  }
  return column(label, cell, 'number', amount);
}

/** @param {Api.TenantInfo} tenant */
function tenantActions(tenant) {
  const { name, state } = tenant;
  if (state === 'deleting') return null;
  const options = { kind: 'quiet', admin: true };
  return [
    h('a.button.quiet', { href: tenantHref(name, '/') }, 'Open'),
    button('Edit', () => editTenant(tenant), options),
    state === 'active'
      ? button('Suspend', () => suspendTenant(name), options)
      : button('Resume', () => resumeTenant(name), options),
    removeButton('Delete', () => deleteTenant(name)),
  ];
}

function createTenant() {
  formDialog({
    title: 'Create tenant',
    wide: true,
    fields: [
      field('name', 'Name', {
        required: true,
        hint: prose(
          'Letters, digits, dots, hyphens and underscores. Its users log in as `NAME:USER`.',
        ),
      }),
      settingFields({}, []),
    ],
    action: 'Create',
    /**
     * @param {FormValues} values
     * @param {boolean} force
     */
    submit: (values, force) =>
      api.post('tenants', toRequest(changedValues(values, {})), { query: { force } }),
    done: 'Tenant created',
  });
}

function releaseCa() {
  formDialog({
    title: 'Release a former CA',
    wide: true,
    text: 'The certificates of a CA that a tenant has lost are refused. Once it is released, they enter the default tenant.',
    fields: [
      field('ca', 'CA certificates', {
        type: 'textarea',
        required: true,
        rows: 4,
        class: 'mono',
        placeholder: '-----BEGIN CERTIFICATE-----',
      }),
    ],
    action: 'Release',
    /** @param {{ca: string}} values */
    submit: ({ ca }) => api.post('former-cas/release', { ca }),
    done: 'CA released',
  });
}

/** @param {Api.TenantInfo} tenant */
function editTenant(tenant) {
  const initial = formValues(tenant);
  formDialog({
    title: 'Edit tenant',
    wide: true,
    text: ['The settings of ', h('strong', untrusted(tenant.name)), '.'],
    fields: settingFields(initial, tenant.ca_fingerprints),
    action: 'Save',
    /**
     * @param {FormValues} values
     * @param {boolean} force
     */
    submit(values, force) {
      const request = toRequest(changedValues(values, initial));
      return api.patch(`tenants/${segment(tenant.name)}`, request, { query: { force } });
    },
    done: 'Tenant updated',
  });
}

/** @param {Api.TenantInfo} tenant */
function formValues({ quotas, allowed_targets }) {
  /** @type {FormValues} */
  const values = { allowed_targets: allowed_targets.join('\n') };
  for (const { name, isSize } of QUOTAS) {
    const limit = quotas[name];
    if (isNumber(limit)) values[name] = isSize ? exactSize(limit) : String(limit);
  }
  return values;
}

/**
 * @param {FormValues} values
 * @param {string[]} fingerprints Those of the current CAs.
 */
function settingFields(values, fingerprints) {
  /** @param {Quota} quota */
  const quotaField = ({ name, label }) =>
    field(name, label, { value: values[name], placeholder: 'No quota' });
  const hasCa = fingerprints.length > 0;
  return [
    fieldRow(QUOTAS.map(quotaField)),
    h(
      'p.hint',
      prose('Write sizes like `10GB`. Rates are per second, and limit what is published.'),
    ),
    field('allowed_targets', 'Allowed targets', {
      type: 'textarea',
      value: values.allowed_targets,
      rows: 2,
      class: 'mono',
      placeholder: '203.0.113.0/24',
      hint: 'The IP addresses or ranges that its sinks and sources may connect to, one per line.',
    }),
    foldedFields(
      'Client certificates',
      hasCa &&
        h('p', 'Current CAs, by the SHA-256 of their keys: ', inline(fingerprints.map(mono))),
      field('ca', 'CA certificates', {
        type: 'textarea',
        rows: 4,
        class: 'mono',
        placeholder: '-----BEGIN CERTIFICATE-----',
        hint: [
          'In PEM. A client with a certificate from one of them belongs to this tenant.',
          hasCa && ' They replace the current CAs, whose certificates are then refused.',
        ],
      }),
      hasCa && field('remove_ca', 'Remove the current CAs', { type: 'checkbox' }),
    ),
  ];
}

/** @param {FormValues} changes */
function toRequest({ name, allowed_targets, ca, remove_ca, ...quotas }) {
  /** @type {Api.TenantRequest} */
  const request = {
    name,
    allowed_targets: allowed_targets?.split(/[\s,]+/).filter(Boolean),
    ca: ca?.trim() || (remove_ca ? '' : undefined),
  };
  for (const quota of QUOTAS) {
    const text = quotas[quota.name];
    if (text !== undefined) request[quota.name] = text.trim() || 'off';
  }
  return request;
}

/** @param {string} name */
function suspendTenant(name) {
  confirmDialog({
    title: 'Suspend tenant',
    text: [
      'Suspend ',
      h('strong', untrusted(name)),
      '? Its clients are disconnected, and they, its keys and its operators are refused. It keeps its data.',
    ],
    action: 'Suspend',
    submit: () => api.patch(`tenants/${segment(name)}`, { suspended: true }),
    done: 'Tenant suspended',
  });
}

/** @param {string} name */
function resumeTenant(name) {
  formDialog({
    title: 'Resume tenant',
    text: ['Resume ', h('strong', untrusted(name)), '? Its clients can connect again.'],
    action: 'Resume',
    submit: () => api.patch(`tenants/${segment(name)}`, { suspended: false }),
    done: 'Tenant resumed',
  });
}

/** @param {string} name */
function deleteTenant(name) {
  confirmDialog({
    title: 'Delete tenant',
    text: [
      'Delete ',
      h('strong', untrusted(name)),
      ' with all that it has? This cannot be undone.',
    ],
    action: 'Delete',
    submit: (_, force) => api.delete(`tenants/${segment(name)}`, { force }),
    done: 'The tenant is being deleted',
  });
}
