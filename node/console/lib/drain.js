/** The state of a node's drain, and the actions that start and end it. */

import { inline, muted, status, untrusted } from './components.js';
import { confirmDialog, formDialog } from './dialog.js';
import { button, field } from './form.js';
import { count, plural } from './format.js';
import { segment } from './http.js';
import { api } from './session.js';

/** @import { Child } from './dom.js' */

/** @param {Api.TopologyNode} node */
export const servesClients = (node) => Boolean(node.details?.broker?.listeners.length);

/**
 * Returns `Draining` or `Drained`, or null if the node is neither.
 *
 * @param {Api.TopologyNode} node
 */
export function drainLabel({ details }) {
  if (!details?.drain) return null;
  return details.drain.state === 'drained' ? 'Drained' : 'Draining';
}

/** @param {Api.DrainStatus} status */
export function drainProgress({ state, clients, moved }) {
  if (state === 'waiting') return 'Waiting for load balancers';
  return `${plural(moved, 'client')} moved, ${count(clients)} left`;
}

/**
 * A badge with the progress of the node's drain, if it has one.
 *
 * @param {Api.TopologyNode} node
 */
export function drainStatus(node) {
  const drain = node.details?.drain;
  return drain && inline(status(drainLabel(node), 'warn'), muted(drainProgress(drain)));
}

/** @param {Child} [hint] */
export function rateField(hint) {
  const limits = { min: 1, max: 100_000, required: true };
  return field('rate', 'Clients per second', { type: 'number', value: '500', hint, ...limits });
}

/**
 * @param {Api.TopologyNode} node
 * @param {string} [kind]
 */
export function drainButtons(node, kind) {
  if (!servesClients(node)) return null;
  /**
   * @param {string} label
   * @param {(node: Api.TopologyNode) => void} open
   */
  const action = (label, open) => button(label, () => open(node), { kind, admin: true });
  const drain = node.details?.drain;
  if (!drain) return action('Drain', startDrain);
  return [
    drain.state !== 'drained' && action('Change rate', changeRate),
    action('Undrain', undrain),
  ];
}

/** @param {Api.TopologyNode} node */
const path = (node) => /** @type {const} */ (`cluster/nodes/${segment(node.name)}/drain`);
/**
 * @param {Api.TopologyNode} node
 * @param {Record<string, string>} values
 */
const post = (node, { rate }) => api.post(path(node), { rate: Number(rate) });

/** @param {Api.TopologyNode} node */
function startDrain(node) {
  confirmDialog({
    title: 'Drain node',
    text: [
      ['Drain ', untrusted(node.name), '? It turns unready at once. After 5 s, it refuses new '],
      'clients and disconnects its own, which need a load balancer to reach another node.',
    ],
    fields: rateField(),
    action: 'Drain',
    submit: (values) => post(node, values),
    done: 'Drain started',
  });
}

/** @param {Api.TopologyNode} node */
function changeRate(node) {
  formDialog({
    title: 'Change drain rate',
    fields: rateField(),
    action: 'Change rate',
    submit: (values) => post(node, values),
    done: 'Rate changed',
  });
}

/** @param {Api.TopologyNode} node */
function undrain(node) {
  formDialog({
    title: 'Undrain node',
    text: ['Put ', untrusted(node.name), ' back into service? It accepts clients again.'],
    action: 'Undrain',
    submit: () => api.delete(path(node)),
    done: 'Node is back in service',
  });
}
