/** Short-lived confirmations in a corner of the window. */

import { present } from './assert.js';
import { notice } from './components.js';

/** @import { NoticeTone } from './components.js' */
/** @import { Child } from './dom.js' */

const VISIBLE_MS = 6_000;
const MAX_TOASTS = 3;

/**
 * @param {string} title
 * @param {Child} [detail]
 * @param {NoticeTone} [tone]
 */
export function toast(title, detail, tone = 'good') {
  const container = present(document.getElementById('toasts'));
  const element = notice(tone, title, detail);
  container.append(element);
  if (container.children.length > MAX_TOASTS) container.children[0].remove();
  setTimeout(() => element.remove(), VISIBLE_MS);
}
