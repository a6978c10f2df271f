/** The cluster's topology, which is polled once for all pages, and what follows from it. */

import { status } from './components.js';
import { descendant, patch } from './dom.js';
import { confirmDialog } from './dialog.js';
import { button, selectOptions } from './form.js';
import { humanise, printable } from './format.js';
import { Resource } from './resource.js';
import { param } from './router.js';
import { api } from './session.js';
import { filterField } from './table.js';

/** @import { Tone } from './components.js' */
/** @import { Choice } from './form.js' */

const POLL_INTERVAL_MS = 2_000;

const DISK_PROBLEMS = { low: 'the disk is almost full', slow: 'the disk is slow' };

/** @type {Record<Api.NodeState, Tone>} */
const STATE_TONES = {
  leader: 'info',
  follower: 'good',
  ready: 'good',
  learner: 'warn',
  candidate: 'warn',
  catching_up: 'warn',
  fenced: 'warn',
  down: 'bad',
};

/** @type {Resource<Api.Topology>} */
export let topology;

/** @param {AbortSignal} signal */
export function watchCluster(signal) {
  /** @param {AbortSignal} request */
  async function load(request) {
    const data = await api.get('cluster/topology', {}, request);
    data.nodes.sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
    return data;
  }
  topology = new Resource(signal, load, POLL_INTERVAL_MS);
}

/** @param {Api.TopologyNode} node */
export const isCore = (node) => node.roles.includes('core');
/** @param {Api.TopologyNode} node */
export const isReplicant = (node) => node.roles.includes('replicant');
/** @param {Api.TopologyNode} node */
export const isDown = (node) => node.state === 'down';
/** @param {Api.NodeState} state */
export const stateTone = (state) => STATE_TONES[state] ?? 'neutral';

/** @param {Api.FaultTolerance} survives */
export function describeTolerance({ cores, any_zone, critical_zones }) {
  if (cores === 0) return 'No failure';
  const failures = cores === 1 ? 'core' : `${cores} cores`;
  if (any_zone) return `Any zone or any ${failures}`;
  if (critical_zones.length === 0) return `Any ${failures}`;
  return `Any ${failures}, but not zone ${critical_zones.join(' or ')}`;
}

/** @param {Api.Topology} topology */
export function hasQuorum({ quorum }) {
  return quorum.voters > 0 && quorum.alive >= quorum.needed;
}

/** @param {Api.NodeState} state */
export function stateBadge(state) {
  return status(humanise(state), stateTone(state));
}

/** @param {Api.TopologyNode} node */
export function nodeStateLabel(node) {
  return isDown(node) && node.suspended ? 'Suspended' : humanise(node.state);
}

/** @param {Api.TopologyNode} node */
export function nodeStateBadge(node) {
  return status(nodeStateLabel(node), stateTone(node.state));
}

/**
 * Returns what a node reports to be wrong with it, other than its links.
 *
 * @param {Api.TopologyNode} node
 */
export function nodeProblems({ details }) {
  if (!details) return [];
  const disk = details.disk_alarm && DISK_PROBLEMS[details.disk_alarm];
  return [...details.problems, disk].filter(Boolean);
}

/**
 * A filter for the URL parameter `node`, whose options follow the cluster's membership.
 *
 * @param {AbortSignal} signal
 * @param {string} blankLabel
 * @param {(node: Api.TopologyNode) => boolean} [isEligible]
 */
export function nodeFilter(signal, blankLabel, isEligible = () => true) {
  const element = filterField('node', 'Node', { options: [] });
  const initial = param('node');
  topology.subscribe(({ data }) => {
    const members = data?.nodes.filter(isEligible).map((node) => node.name) ?? [];
    const names = [...new Set(['', ...members, param('node')])];
    /** @type {Choice[]} */
    const options = names.map((name) => [name, printable(name, 60) || blankLabel]);
    patch(descendant(element, 'select'), selectOptions(options, initial));
  }, signal);
  return element;
}

/**
 * @param {Api.TopologyNode} node
 * @param {string} kind
 */
export function forceLeaveButton(node, kind) {
  const confirm = () =>
    confirmDialog({
      title: 'Force node to leave',
      text: `Remove ${printable(node.name)} from the cluster? It cannot rejoin with its old data.`,
      action: 'Force leave',
      submit: () => api.post('cluster/force-leave', { name: node.name }),
      done: 'Node removed',
    });
  return isDown(node) && button('Force leave', confirm, { kind, admin: true });
}
