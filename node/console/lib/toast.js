/** Short-lived confirmations in a corner of the window. */

import { notice } from './components.js';

const VISIBLE_MS = 6_000;
const MAX_TOASTS = 3;

export function toast(title, detail, tone = 'good') {
  const container = document.getElementById('toasts');
  const element = notice(tone, title, detail);
  container.append(element);
  if (container.children.length > MAX_TOASTS) container.firstChild.remove();
  setTimeout(() => element.remove(), VISIBLE_MS);
}
