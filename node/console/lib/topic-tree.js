/** The rows of the topic tree. A path is a string of levels, and '' is the path of an empty level. */

import { compareText } from './format.js';

/** The API's limit. */
const MAX_EXPANDED = 200;

/**
 * Returns null for a path of the top level.
 *
 * @param {string} path
 */
export function parentOf(path) {
  const end = path.lastIndexOf('/');
  return end < 0 ? null : path.slice(0, end);
}

/**
 * Yields `a` and `a/b` for `a/b/c`.
 *
 * @param {string} path
 */
function* ancestorsOf(path) {
  for (const { index } of path.matchAll(/\//g)) yield path.slice(0, index);
}

/**
 * Returns the filter for those topics of `filter` that are at or below `path`.
 *
 * @param {string} filter
 * @param {string} path
 */
export function narrowFilter(filter, path) {
  const rest = filter.split('/').slice(path.split('/').length);
  return `${path}/${rest.length > 0 ? rest.join('/') : '#'}`;
}

/** The expanded paths. The ancestors of each are expanded too, so all of them are visible. */
export class Expansion {
  /** @type {Set<string>} */
  #paths = new Set();

  /** @param {string} path */
  has(path) {
    return this.#paths.has(path);
  }

  list() {
    return [...this.#paths];
  }

  /**
   * Returns false if too many paths are expanded.
   *
   * @param {string} path
   */
  expand(path) {
    if (this.#paths.size < MAX_EXPANDED) this.#paths.add(path);
    return this.has(path);
  }

  /** @param {string} path */
  collapse(path) {
    const kept = this.list().filter((other) => other !== path && !other.startsWith(`${path}/`));
    this.#paths = new Set(kept);
  }

  /**
   * Expands the ancestors of a topic, or those of a filter's first wildcard.
   *
   * @param {string} topicOrFilter
   */
  reveal(topicOrFilter) {
    const [literal] = topicOrFilter.split(/[#+]/, 1);
    for (const path of ancestorsOf(literal)) {
      if (!this.expand(path)) break;
    }
  }
}

/**
 * @typedef {object} TreeRow
 * @property {string} path
 * @property {number} depth 0 at the top level.
 * @property {boolean} [hasChildren]
 * @property {boolean} [isExpanded]
 * @property {Api.TopicBranch} [branch] Absent if it has been quiet.
 * @property {Api.RetainedMessage} [retained]
 * @property {boolean} [isRemainder] Whether it stands for the children that its parent lacks.
 */

/**
 * Merges the live branches with the retained messages, and returns the visible rows in order.
 *
 * @param {object} sources
 * @param {Api.TopicBranch[]} sources.branches
 * @param {Api.RetainedMessage[]} sources.retained
 * @param {string[]} sources.pinned Paths that keep their row even if the watch restarts.
 * @param {Expansion} expansion
 * @returns {TreeRow[]}
 */
export function visibleRows({ branches, retained, pinned }, expansion) {
  /** @type {Map<string, Omit<TreeRow, 'depth'>>} */
  const nodes = new Map();
  /**
   * @param {string} path
   * @param {Partial<TreeRow>} fields
   */
  const merge = (path, fields) => nodes.set(path, { ...nodes.get(path), ...fields, path });

  /**
   * @param {string} path
   * @param {Partial<TreeRow>} fields
   */
  function add(path, fields) {
    for (const ancestor of ancestorsOf(path)) {
      merge(ancestor, { hasChildren: true });
      if (!expansion.has(ancestor)) return;
    }
    merge(path, fields);
  }

  for (const branch of branches) add(branch.path, { branch });
  for (const message of retained) add(message.topic, { retained: message });
  for (const path of pinned) add(path, {});
  const children = Map.groupBy(nodes.values(), (node) => parentOf(node.path));

  /**
   * @param {?string} parent
   * @param {number} depth
   * @returns {TreeRow[]}
   */
  function rowsBelow(parent, depth) {
    const siblings = children.get(parent) ?? [];
    siblings.sort((a, b) => compareText(a.path, b.path));
    return siblings.flatMap((node) => {
      const { path, branch } = node;
      const hasChildren = Boolean(node.hasChildren || branch?.has_children || branch?.truncated);
      const isExpanded = hasChildren && expansion.has(path);
      const row = { ...node, depth, hasChildren, isExpanded };
      if (!isExpanded) return [row];
      // No topic contains `#`, so this path is unique.
      const remainder = { path: `${path}/#`, depth: depth + 1, isRemainder: true };
      return [row, ...(branch?.truncated ? [remainder] : []), ...rowsBelow(path, depth + 1)];
    });
  }
  return rowsBelow(null, 0);
}
