import { emptyState, link } from '../lib/components.js';
import { h } from '../lib/dom.js';

export function notFoundPage() {
  const advice = link('/', {}, 'Go to the overview');
  return {
    content: h('div.card', emptyState('There is no page at this address', advice, 'search')),
  };
}
