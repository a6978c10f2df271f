import { present } from '../lib/assert.js';
import { emptyState, notice, unreachableNotice } from '../lib/components.js';
import { descendant, h, patch } from '../lib/dom.js';
import { button, form, setText, submitButton } from '../lib/form.js';
import { byteRate, count, duration, messageRate } from '../lib/format.js';
import { MAX_PAGE_SIZE } from '../lib/http.js';
import { matchesTopic } from '../lib/mqtt.js';
import { Resource, resourceView } from '../lib/resource.js';
import { param, setParams } from '../lib/router.js';
import { api } from '../lib/session.js';
import { filterField, tableFooter } from '../lib/table.js';
import { toast } from '../lib/toast.js';
import { topicPanel } from '../lib/topic-panel.js';
import { Expansion, narrowFilter, parentOf, visibleRows } from '../lib/topic-tree.js';
import { treeView } from '../lib/tree-view.js';

/** @import { TreeRow } from '../lib/topic-tree.js' */

const TREE_INTERVAL_MS = 1_000;
const RETAINED_INTERVAL_MS = 15_000;

const currentFilter = () => param('filter') || '#';
const selectedTopic = () => (/^[^#+]+$/.test(param('topic')) ? param('topic') : null);

/** @param {AbortSignal} signal */
export function topicsPage(signal) {
  let expansion = initialExpansion();
  let focused = selectedTopic();
  /** @type {AbortController | undefined} */
  let panelLifetime;

  /** @param {AbortSignal} request */
  const loadTree = (request) =>
    api.post(
      'traffic/tree',
      { filter: currentFilter(), expanded: expansion.list() },
      { signal: request },
    );
  const tree = new Resource(signal, loadTree, TREE_INTERVAL_MS);
  const retained = new Resource(signal, loadRetained, RETAINED_INTERVAL_MS);
  const region = h('div.live');
  const panel = h('section.stack.topic-panel', { 'aria-label': 'Selected topic' });
  // Each filter takes one of a node's few watches, so it is not applied while it is being typed.
  const question = form({
    label: 'Filter the tree',
    fields: filterField('filter', 'Topic filter', { placeholder: '# or plant/+/temperature' }),
    buttons: [submitButton('Apply'), button('Show all', () => applyFilter(''))],
    submit: ({ filter }) => applyFilter(filter),
    inline: true,
  });
  const input = descendant(question, 'input');

  /** @param {string} filter */
  function applyFilter(filter) {
    setText(input, filter);
    setParams({ filter });
    const selected = selectedTopic();
    if (selected && !matchesTopic(currentFilter(), selected)) select(null);
    focused = selectedTopic();
    expansion = initialExpansion();
    tree.requery();
    retained.requery();
  }

  /** @param {string} path */
  function narrow(path) {
    const filter = narrowFilter(currentFilter(), path);
    input.focus();
    if (filter !== currentFilter()) return applyFilter(filter);
    // The branch is too wide even by itself, so the operator has to name one of its children.
    setText(input, `${path}/NAME/#`);
    input.setSelectionRange(input.value.lastIndexOf('NAME'), input.value.lastIndexOf('/'));
  }

  /** @param {TreeRow} row */
  function toggle({ path, isExpanded }) {
    if (isExpanded) expansion.collapse(path);
    else if (expansion.expand(path)) tree.refresh();
    else toast('Too many branches are open', 'Close some of them first.', 'info');
    render();
  }

  /** @param {TreeRow} row */
  function activate(row) {
    if (row.isRemainder) return narrow(present(parentOf(row.path)));
    const hasMessage = row.branch?.last || row.retained;
    if (row.hasChildren && !hasMessage) return toggle(row);
    if (row.path !== selectedTopic()) select(row.path);
    render();
    const isBelowTree = panel.offsetTop > region.offsetTop;
    if (isBelowTree) panel.scrollIntoView({ block: 'nearest' });
  }

  /** @param {TreeRow} row */
  function focus({ path }) {
    focused = path;
    render();
  }

  /** @param {?string} topic */
  function select(topic) {
    setParams({ topic });
    panelLifetime?.abort();
    panelLifetime = new AbortController();
    const lifetime = AbortSignal.any([signal, panelLifetime.signal]);
    panel.replaceChildren(...(topic ? topicPanel(topic, tree, lifetime) : [placeholder()]));
  }

  /** @param {Api.TopicTree} data */
  function treeContent(data) {
    const selected = selectedTopic();
    const messages = retained.data?.messages ?? [];
    const filter = currentFilter();
    const sources = {
      branches: data.branches,
      retained: messages.filter(({ topic }) => matchesTopic(filter, topic)),
      pinned: [selected, focused]
        .filter((path) => path !== null)
        .filter((path) => !path.endsWith('#')),
    };
    const rows = visibleRows(sources, expansion);
    return [
      rows.length > 0
        ? treeView(rows, { selected, focused, focus, toggle, activate })
        : emptyState('Waiting for messages', 'A topic appears with its next message.', 'pulse'),
      summary(data, retained),
    ];
  }

  function render() {
    patch(region, resourceView(tree, treeContent));
  }

  tree.subscribe(render, signal);
  retained.subscribe(render, signal);
  select(selectedTopic());
  return {
    description: 'What is being published on all nodes, and what is retained.',
    content: h('div.explorer', h('div.card', question, region), panel),
  };
}

function initialExpansion() {
  const expansion = new Expansion();
  expansion.reveal(currentFilter());
  expansion.reveal(selectedTopic() ?? '');
  return expansion;
}

/** @param {AbortSignal} request */
function loadRetained(request) {
  // With a filter, even `#`, the node visits every match to count them.
  const filter = currentFilter() === '#' ? null : currentFilter();
  return api.get('retained', { filter, limit: MAX_PAGE_SIZE }, request);
}

function placeholder() {
  const detail = 'See its latest value, its retained message and a plot of its numbers.';
  return h('div.card', emptyState('Select a topic', detail, 'tree'));
}

/**
 * Goes below the tree, so that a notice does not move the rows.
 *
 * @param {Api.TopicTree} tree
 * @param {Resource<Api.RetainedPage>} retained
 */
function summary({ rate, watched_ms: watchedMs, truncated, unreachable }, retained) {
  const shown = retained.data?.messages.length ?? 0;
  const advice = 'Narrow the topic filter to see the others.';
  const { next, total } = retained.data ?? {};
  return [
    tableFooter(
      h('span', `${messageRate(rate.messages)} · ${byteRate(rate.bytes)} in total`),
      h('span', `Watching for ${duration(watchedMs / 1000)}`),
    ),
    unreachableNotice(unreachable),
    truncated && notice('info', 'Not all topics are listed', advice),
    next && notice('info', `Showing ${count(shown)} of ${count(total)} retained topics`, advice),
    retained.error && notice('warn', 'The retained topics could not be loaded'),
  ];
}
