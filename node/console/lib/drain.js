/** The state of a node's drain, and the actions that start and end it. */

import { inline, muted, status, untrusted } from './components.js';
import { confirmDialog, formDialog } from './dialog.js';
import { button, field } from './form.js';
import { count, plural } from './format.js';
import { api } from './session.js';

export const servesClients = (node) => node.details?.broker?.listeners.length > 0;

/** Returns `Draining` or `Drained`, or null if the node is neither. */
export function drainLabel({ details }) {
  if (!details?.drain) return null;
  return details.drain.state === 'drained' ? 'Drained' : 'Draining';
}

export function drainProgress({ state, clients, moved }) {
  if (state === 'waiting') return 'Waiting for load balancers';
  return `${plural(moved, 'client')} moved, ${count(clients)} left`;
}

/** A badge with the progress of the node's drain, if it has one. */
export function drainStatus(node) {
  const label = drainLabel(node);
  return label && inline(status(label, 'warn'), muted(drainProgress(node.details.drain)));
}

export function rateField(hint) {
  const limits = { min: 1, max: 100_000, required: true };
  return field('rate', 'Clients per second', { type: 'number', value: '500', hint, ...limits });
}

export function drainButtons(node, kind) {
  if (!servesClients(node)) return null;
  const action = (label, open) => button(label, () => open(node), { kind, admin: true });
  const { drain } = node.details;
  if (!drain) return action('Drain', startDrain);
  return [
    drain.state !== 'drained' && action('Change rate', changeRate),
    action('Undrain', undrain),
  ];
}

const path = (node) => `cluster/nodes/${encodeURIComponent(node.name)}/drain`;
const post = (node, { rate }) => api.post(path(node), { rate: Number(rate) });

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

function changeRate(node) {
  formDialog({
    title: 'Change drain rate',
    fields: rateField(),
    action: 'Change rate',
    submit: (values) => post(node, values),
    done: 'Rate changed',
  });
}

function undrain(node) {
  formDialog({
    title: 'Undrain node',
    text: ['Put ', untrusted(node.name), ' back into service? It accepts clients again.'],
    action: 'Undrain',
    submit: () => api.delete(path(node)),
    done: 'Node is back in service',
  });
}
