/** The live topology diagram: SVG links between nodes that are ordinary hyperlinks. */

import {
  isCore,
  isDown,
  nodeProblems,
  nodeStateBadge,
  nodeStateLabel,
  stateTone,
  topology,
} from './cluster.js';
import { status, untrusted } from './components.js';
import { layOut } from './diagram-layout.js';
import { h, onResize, patch } from './dom.js';
import { drainLabel, drainProgress } from './drain.js';
import { compact, count, plural, printable } from './format.js';
import { icon } from './icons.js';
import { resourceView } from './resource.js';
import { href } from './router.js';

/** @import { Tone } from './components.js' */
/** @import { Box, Link, NodeBox } from './diagram-layout.js' */

const LINK_KINDS = [
  ['raft', 'Raft replication'],
  ['feed', 'Follows this core'],
  ['relayed', 'Relayed through a core'],
  ['broken', 'Broken'],
];

/** @param {AbortSignal} signal */
export function createDiagram(signal) {
  const element = h('div.diagram-frame');
  const render = () => {
    /** @param {Api.Topology} cluster */
    const draw = (cluster) => diagram(cluster, element.clientWidth);
    patch(element, resourceView(topology, draw));
  };
  topology.subscribe(render, signal);
  onResize(element, signal, render);
  return [element, legend()];
}

function legend() {
  /** @param {string[]} entry */
  const entry = ([kind, label]) => {
    const size = { width: 28, height: 8, 'aria-hidden': 'true' };
    return h('li', h('svg', size, h('path.link', { class: kind, d: 'M2 4h24' })), label);
  };
  return h('ul.legend', { 'aria-label': 'Legend' }, LINK_KINDS.map(entry));
}

/**
 * @param {Api.Topology} cluster
 * @param {number} availableWidth
 */
function diagram(cluster, availableWidth) {
  const { width, height, zones, groups, boxes, links } = layOut(cluster, availableWidth);
  const label = nodeLabeller(cluster.nodes);
  const canvas = h(
    'div.diagram',
    { class: topology.error && 'frozen', style: { width: `${width}px`, height: `${height}px` } },
    zones.map((zone) => h('div.zone', { style: position(zone) }, h('span', zone.title))),
    groups.map((group) => {
      const caption = group.upstream ? plural(group.nodes.length, 'replicant') : 'No upstream';
      return h('div.node-group', { style: position(group) }, caption);
    }),
    h('svg', { width, height, 'aria-hidden': 'true' }, links.map(linkPath)),
    boxes.map((box) => nodeBox(box, label(box.node))),
  );
  return h('div.diagram-scroll', canvas);
}

/**
 * Returns a function that labels a node with the first unique one of: name, host, or both.
 *
 * @param {Api.TopologyNode[]} nodes
 * @returns {(node: Api.TopologyNode) => string}
 */
function nodeLabeller(nodes) {
  const parts = nodes.flatMap((node) => node.name.split('@'));
  /** @param {string} part */
  const isUnique = (part) => parts.indexOf(part) === parts.lastIndexOf(part);
  return (node) => node.name.split('@').find(isUnique) ?? node.name;
}

/** @param {Box} box */
function position({ x, y, width, height }) {
  return { left: `${x}px`, top: `${y}px`, width: `${width}px`, height: `${height}px` };
}

/** @param {Link} link */
function linkPath({ kind, path }) {
  const isWorking = kind === 'raft' || kind === 'feed';
  return h(
    'g',
    h('path.link', { class: kind, d: path }),
    isWorking && h('path.link.flow', { class: kind, d: path }),
  );
}

/**
 * @param {NodeBox} box
 * @param {string} label
 */
function nodeBox(box, label) {
  const { node, isChip } = box;
  const clients = node.details?.broker?.clients;
  const problems = nodeProblems(node);
  const drain = node.details?.drain;
  const tone = problems.length > 0 || drain ? 'warn' : stateTone(node.state);
  const summary = [
    printable(node.name),
    nodeStateLabel(node),
    drain && `${drainLabel(node)} (${drainProgress(drain)})`,
    node.details?.follows &&
      node.state !== 'leader' &&
      `follows ${printable(node.details.follows)}`,
    node.details && `lag ${count(node.lag)}`,
    clients !== undefined && plural(clients, 'client'),
    ...problems,
  ];
  const description = summary.filter(Boolean).join(', ');
  const attributes = {
    key: node.name,
    class: `${isChip ? 'chip' : 'full'} ${tone}`,
    href: href('/node', { name: node.name }),
    title: description,
    style: position(box),
  };
  const content = isChip ? chipContent(node, label, tone) : cardContent(node, label);
  return h('a.node', attributes, content);
}

/**
 * @param {Api.TopologyNode} node
 * @param {string} label
 * @param {Tone} tone
 */
function chipContent(node, label, tone) {
  const indicator =
    tone === 'good' ? compact(node.details?.broker?.clients) : tone !== 'neutral' && icon(tone);
  return [untrusted(label), h('span.chip-indicator', indicator)];
}

/**
 * @param {Api.TopologyNode} node
 * @param {string} label
 */
function cardContent(node, label) {
  const { details } = node;
  /**
   * @param {string} name
   * @param {string} value
   */
  const metric = (name, value) => h('span', `${name} `, h('strong', value));
  const roleIcon = node.state === 'leader' ? 'crown' : isCore(node) ? 'database' : 'server';
  const metrics = details && [
    isCore(node) && metric('Term', count(details.term)),
    details.broker && metric('Clients', compact(details.broker.clients)),
    metric('Lag', compact(node.lag)),
  ];
  return [
    h('span.node-icon', icon(nodeProblems(node).length > 0 ? 'warn' : roleIcon)),
    h('span.node-name', untrusted(label)),
    details?.drain ? status(drainLabel(node), 'warn') : nodeStateBadge(node),
    h('span.node-metrics', isDown(node) ? 'Not responding' : metrics),
  ];
}
