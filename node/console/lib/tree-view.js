/** Shows the rows of the topic tree, with the roles and keys of WAI-ARIA's tree pattern. */

import { present } from './assert.js';
import { badge, muted, untrusted } from './components.js';
import { h } from './dom.js';
import { NONE, byteRate, messageRate } from './format.js';
import { icon } from './icons.js';
import { payloadPreview } from './payload.js';
import { parentOf } from './topic-tree.js';

/** @import { Child, Props } from './dom.js' */
/** @import { IconName } from './icons.js' */
/** @import { TreeRow } from './topic-tree.js' */

const INDENT_PX = 16;

/**
 * @typedef {object} TreeSpec
 * @property {?string} selected
 * @property {?string} focused The path that had the focus last, and is the tree's tab stop.
 * @property {(row: TreeRow) => void} focus
 * @property {(row: TreeRow) => void} toggle
 * @property {(row: TreeRow) => void} activate
 */

/**
 * @param {TreeRow[]} rows At least one.
 * @param {TreeSpec} spec
 */
export function treeView(rows, spec) {
  const tabStop = rows.find(({ path }) => path === spec.focused) ?? rows[0];
  const items = rows.map((row, index) => {
    /** @type {Props} */
    const attributes = {
      key: row.path,
      class: row.isRemainder && 'more',
      role: 'treeitem',
      tabindex: row === tabStop ? 0 : -1,
      'aria-level': row.depth + 1,
      'aria-expanded': row.hasChildren && String(row.isExpanded),
      'aria-selected': String(row.path === spec.selected),
      onfocus: () => spec.focus(row),
      onkeydown: (event) => handleKey(event, rows, index, spec),
      onclick({ target }) {
        if (row.hasChildren && target.closest('.tree-toggle')) spec.toggle(row);
        else spec.activate(row);
      },
    };
    return h('div.tree-row', attributes, cells(row));
  });
  const titles = ['Topic', 'Messages', 'Bytes'].map((title) => h('span', title));
  return [
    h('div.tree-heading', { 'aria-hidden': 'true' }, titles),
    h('div.tree', { role: 'tree', 'aria-label': 'Topics' }, items),
  ];
}

/**
 * @param {KeyboardEvent & {currentTarget: Element}} event
 * @param {TreeRow[]} rows
 * @param {number} index
 * @param {TreeSpec} spec
 */
function handleKey(event, rows, index, { toggle, activate }) {
  if (event.altKey || event.ctrlKey || event.metaKey) return;
  const row = rows[index];
  const items = present(event.currentTarget.parentNode).children;
  /** @param {number} position */
  const moveTo = (position) => /** @type {?HTMLElement} */ (items.item(position))?.focus();
  const action = {
    ArrowDown: () => moveTo(index + 1),
    ArrowUp: () => moveTo(index - 1),
    Home: () => moveTo(0),
    End: () => moveTo(rows.length - 1),
    Enter: () => activate(row),
    ' ': () => activate(row),
    ArrowRight() {
      if (rows[index + 1]?.depth > row.depth) moveTo(index + 1);
      else if (row.hasChildren && !row.isExpanded) toggle(row);
    },
    ArrowLeft() {
      if (row.isExpanded) toggle(row);
      else moveTo(rows.findIndex(({ path }) => path === parentOf(row.path)));
    },
  }[event.key];
  if (!action) return;
  event.preventDefault();
  action();
}

/** @param {TreeRow} row */
function cells({ path, depth, hasChildren, isRemainder, branch, retained }) {
  const style = { paddingLeft: `min(${depth * INDENT_PX}px, 50%)` };
  /**
   * @param {IconName | Falsy} iconName
   * @param {...Child} content
   */
  const label = (iconName, ...content) =>
    h('span.tree-label', { style }, h('span.tree-toggle', iconName && icon(iconName)), content);
  if (isRemainder) return label('funnel', 'Not all are listed: narrow the filter');

  const level = path.slice(path.lastIndexOf('/') + 1);
  // A retained message must not pass for a later one whose payload a viewer cannot see.
  const payload = (branch?.last ?? retained)?.payload;
  return [
    label(
      hasChildren && 'chevron',
      h('strong', level === '' ? badge('Empty level') : untrusted(level)),
      retained && badge('Retained'),
      payload && muted(payloadPreview(payload)),
    ),
    h('span', branch ? messageRate(branch.rate.messages) : muted(NONE)),
    muted(byteRate(branch?.rate.bytes)),
  ];
}
