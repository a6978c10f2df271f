/**
 * Geometry of the topology diagram, without any DOM. It has three tiers: the leader, the other
 * cores, and the replicants. Replicants that do not fit in one row shrink to chips, which are
 * grouped by the core that they follow.
 */

import { present } from './assert.js';
import { isCore, isDown } from './cluster.js';

const PADDING = 12;
const GAP = 24;
const ZONE_HEADER = 40;
const CARD = { minWidth: 140, maxWidth: 232, height: 92 };
const CHIP = { minWidth: 104, maxWidth: 150, height: 28, gap: 6 };
const GROUP = { padding: 8, header: 30, gap: 10 };
const RAFT_LINK_HEIGHT = 36;
const FEED_LINK_HEIGHT = 56;
const MAX_CARD_PITCH = 360;

/**
 * @typedef {{x: number, y: number, width: number, height: number}} Box
 * @typedef {Box & {node: Api.TopologyNode, isChip?: boolean, upstream?: NodeBox}} NodeBox
 * @typedef {{nodes: Api.TopologyNode[], upstream?: NodeBox}} Group
 * @typedef {{kind: 'raft' | 'feed' | Api.LinkState, ends: Box[], path: string}} Link
 */

/** @param {Box} box */
const centre = (box) => box.x + box.width / 2;
/** @param {Box} box */
const bottom = (box) => box.y + box.height;
/** @param {number[]} values */
const sum = (values) => values.reduce((total, value) => total + value, 0);

/**
 * Places the nodes and links. The result is wider than `availableWidth` if it has to be.
 *
 * @param {Api.Topology} cluster
 * @param {number} availableWidth
 */
export function layOut(cluster, availableWidth) {
  const cores = cluster.nodes.filter(isCore);
  const leader = cores.find((node) => node.name === cluster.leader && !isDown(node));
  const others = cores.filter((node) => node !== leader);
  // An even number of slots leaves the middle free for the leader's links to its replicants.
  const slots = leader ? 2 * Math.ceil(others.length / 2) : others.length;
  const width = Math.max(availableWidth, slots * (CARD.minWidth + GAP));

  const leaderBoxes = leader ? cardRow([leader], 1, width, ZONE_HEADER) : [];
  const othersTop = ZONE_HEADER + (leader ? CARD.height + RAFT_LINK_HEIGHT : 0);
  const coreBoxes = [...leaderBoxes, ...cardRow(others, slots, width, othersTop)];
  const coreZone = zone('Cores', 0, coreBoxes, width);

  const replicants = cluster.nodes.filter((node) => !isCore(node));
  const zoneTop = bottom(coreZone) + FEED_LINK_HEIGHT - ZONE_HEADER / 2;
  const upstreams = coreBoxes.toSorted((a, b) => a.x - b.x);
  const tier = replicantTier(replicants, upstreams, width, zoneTop + ZONE_HEADER);
  const zones = [coreZone];
  if (replicants.length > 0) {
    zones.push(zone('Replicants', zoneTop, [...tier.boxes, ...tier.groups], width));
  }

  const boxes = [...coreBoxes, ...tier.boxes];
  /** @type {Array<Box & {upstream?: NodeBox}>} */
  const targets = tier.groups.length > 0 ? tier.groups : tier.boxes;
  const feeds = targets
    .filter((target) => target.upstream)
    .map((target) => feedLink(target, bottom(coreZone) - GAP));
  const raft = leader ? coreBoxes.slice(1).map((box) => raftLink(coreBoxes[0], box)) : [];
  const links = withDegradedLinks([...raft, ...feeds], boxes);
  return { width, height: bottom(present(zones.at(-1))), zones, groups: tier.groups, boxes, links };
}

/**
 * @param {string} title
 * @param {number} y
 * @param {Box[]} boxes
 * @param {number} width
 */
function zone(title, y, boxes, width) {
  const end = Math.max(y + ZONE_HEADER, ...boxes.map(bottom));
  return { title, x: 0, y, width, height: end + GAP + PADDING - y };
}

/**
 * @param {Api.TopologyNode[]} nodes
 * @param {number} slots
 * @param {number} totalWidth
 * @param {number} y
 * @returns {NodeBox[]}
 */
function cardRow(nodes, slots, totalWidth, y) {
  const pitch = Math.min(totalWidth / slots, MAX_CARD_PITCH);
  const width = Math.min(pitch - GAP, CARD.maxWidth);
  const left = (totalWidth - slots * pitch + pitch - width) / 2;
  return nodes.map((node, slot) => ({
    node,
    x: left + slot * pitch,
    y,
    width,
    height: CARD.height,
  }));
}

/**
 * @param {Api.TopologyNode[]} replicants
 * @param {NodeBox[]} upstreams
 * @param {number} width
 * @param {number} y
 * @returns {{groups: Array<Group & Box>, boxes: NodeBox[]}}
 */
function replicantTier(replicants, upstreams, width, y) {
  /** @param {Api.TopologyNode} node */
  const upstreamOf = (node) => upstreams.find((box) => box.node.name === node.details?.follows);
  const groups = [...upstreams, undefined]
    .map((upstream) => ({ upstream, nodes: replicants.filter((n) => upstreamOf(n) === upstream) }))
    .filter((group) => group.nodes.length > 0);
  if (replicants.length * (CARD.minWidth + GAP) > width) return chipGroups(groups, width, y);

  const ordered = groups.flatMap((group) => group.nodes);
  const cards = cardRow(ordered, ordered.length, width, y);
  return { groups: [], boxes: cards.map((box) => ({ ...box, upstream: upstreamOf(box.node) })) };
}

/**
 * Arranges the groups side by side, with as few rows of chips as the width allows.
 *
 * @param {Group[]} groups
 * @param {number} totalWidth
 * @param {number} y
 */
function chipGroups(groups, totalWidth, y) {
  const frame = 2 * GROUP.padding - CHIP.gap;
  const space = totalWidth - 2 * PADDING - groups.length * (frame + GROUP.gap) + GROUP.gap;
  const maxColumns = Math.max(Math.floor(space / (CHIP.minWidth + CHIP.gap)), groups.length);
  /** @param {number} rows */
  const columnsFor = (rows) => groups.map((group) => Math.ceil(group.nodes.length / rows));
  let rows = 1;
  while (sum(columnsFor(rows)) > maxColumns) rows += 1;

  const columns = columnsFor(rows);
  const pitch = Math.min(space / sum(columns), CHIP.maxWidth + CHIP.gap);
  const rowPitch = CHIP.height + CHIP.gap;
  let x = PADDING + (space - pitch * sum(columns)) / 2;
  /** @type {NodeBox[]} */
  const boxes = [];
  const placed = groups.map((group, groupIndex) => {
    const perRow = columns[groupIndex];
    const chips = group.nodes.map((node, index) => ({
      node,
      isChip: true,
      x: x + GROUP.padding + (index % perRow) * pitch,
      y: y + GROUP.header + Math.floor(index / perRow) * rowPitch,
      width: pitch - CHIP.gap,
      height: CHIP.height,
    }));
    const height = bottom(present(chips.at(-1))) + GROUP.padding - y;
    const box = { ...group, x, y, width: perRow * pitch + frame, height };
    boxes.push(...chips);
    x += box.width + GROUP.gap;
    return box;
  });
  return { groups: placed, boxes };
}

/**
 * @param {NodeBox} leader
 * @param {NodeBox} follower
 * @returns {Link}
 */
function raftLink(leader, follower) {
  const [x, y] = [centre(follower), leader.y + leader.height / 2];
  const side = Math.sign(x - centre(leader));
  const edge = centre(leader) + (side * leader.width) / 2;
  const exitX = edge - side * GAP;
  const isBesideLeader = (x - edge) * side > GAP;
  const path = isBesideLeader
    ? `M${edge} ${y}H${x - side * GAP}Q${x} ${y} ${x} ${y + GAP}V${follower.y}`
    : `M${exitX} ${bottom(leader)}${descent(exitX, bottom(leader), follower)}`;
  return { kind: isDown(follower.node) ? 'broken' : 'raft', ends: [leader, follower], path };
}

/**
 * Leads straight down to `clearY`, which is below all cores, and from there to the target.
 *
 * @param {Box & {upstream?: NodeBox}} target
 * @param {number} clearY
 * @returns {Link}
 */
function feedLink(target, clearY) {
  const upstream = present(target.upstream);
  const x = centre(upstream);
  const path = `M${x} ${bottom(upstream)}V${clearY}${descent(x, clearY, target)}`;
  return { kind: isDown(upstream.node) ? 'broken' : 'feed', ends: [upstream, target], path };
}

/**
 * @param {number} x
 * @param {number} y
 * @param {Box} target
 */
function descent(x, y, target) {
  const middle = (y + target.y) / 2;
  return `C${x} ${middle} ${centre(target)} ${middle} ${centre(target)} ${target.y}`;
}

/**
 * Marks the links that nodes report as degraded, and adds those that are not yet drawn.
 *
 * @param {Link[]} links
 * @param {NodeBox[]} boxes
 */
function withDegradedLinks(links, boxes) {
  const result = [...links];
  for (const from of boxes) {
    for (const { to: name, state } of from.node.details?.degraded_links ?? []) {
      const to = boxes.find((box) => box.node.name === name);
      // Every link to a node that is down is broken; drawing them all would only hide the rest.
      if (!to || isDown(to.node)) continue;
      const drawn = result.find(({ ends }) => ends.includes(from) && ends.includes(to));
      if (!drawn) result.push({ kind: state, ends: [from, to], path: detour(from, to) });
      else if (drawn.kind !== 'broken') drawn.kind = state;
    }
  }
  return result;
}

/**
 * Connects two nodes off centre, so that the link does not cover a regular one.
 *
 * @param {Box} a
 * @param {Box} b
 */
function detour(a, b) {
  const [upper, lower] = a.y <= b.y ? [a, b] : [b, a];
  const offset = Math.sign(centre(lower) - centre(upper) || 1) * GAP;
  const [x1, y1, x2] = [centre(upper) + offset, bottom(upper), centre(lower) - offset];
  if (lower.y > y1) return `M${x1} ${y1}${descent(x1, y1, { ...lower, x: lower.x - offset })}`;
  const dip = y1 + GAP + PADDING;
  return `M${x1} ${y1}C${x1} ${dip} ${x2} ${dip} ${x2} ${bottom(lower)}`;
}
