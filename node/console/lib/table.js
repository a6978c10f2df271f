/** Tables, and lists with filters and cursor paging whose state is kept in the URL. */

import { emptyState } from './components.js';
import { h } from './dom.js';
import { field, valueOf } from './form.js';
import { count } from './format.js';
import { Resource, live } from './resource.js';
import { param, setParams } from './router.js';
import { api } from './session.js';

const PAGE_SIZE = 50;
const TYPING_DELAY_MS = 250;

/**
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: *) => *} cell
 * @property {'number' | 'actions' | 'wrap'} [kind]
 *
 * @typedef {object} TableSpec
 * @property {string} label The accessible name.
 * @property {Column[]} columns
 * @property {(row: *) => *} [key] Identifies a row across updates.
 * @property {[string, *?]} empty A title and an explanation, shown if there are no rows.
 */

export function column(title, cell, kind) {
  return { title, cell, kind };
}

export function countColumn(title, value) {
  return column(title, (row) => count(value(row)), 'number');
}

export function actionsColumn(cell) {
  return column('Actions', cell, 'actions');
}

/** @param {TableSpec} spec */
export function table({ label, columns, key, empty }, rows) {
  if (rows.length === 0) return emptyState(...empty);
  const heading = ({ title, kind }) => h('th', { scope: 'col', class: kind }, title);
  const cells = (row) => columns.map(({ cell, kind }) => h('td', { class: kind }, cell(row)));
  const head = h('thead', h('tr', columns.map(heading)));
  const body = h(
    'tbody',
    rows.map((row) => h('tr', { key: key?.(row) }, cells(row))),
  );
  return h('div.table-scroll', { tabindex: 0 }, h('table', { 'aria-label': label }, head, body));
}

export function tableFooter(...content) {
  return h('div.table-footer', content);
}

/** A field for `filterBar`, which starts with the value of the URL parameter `name`. */
export function filterField(name, label, spec) {
  return field(name, label, { value: param(name), ...spec });
}

export function searchField(placeholder, name = 'search', label = 'Search') {
  return filterField(name, label, { type: 'search', placeholder });
}

/** Copies the values of `fields` to the URL as they are edited, and then calls `onchange`. */
export function filterBar(fields, onchange) {
  const element = h('div.filters', { role: 'search', oninput }, fields);
  let timer;

  function oninput({ target }) {
    clearTimeout(timer);
    timer = setTimeout(apply, target.type === 'search' ? TYPING_DELAY_MS : 0);
  }

  function apply() {
    if (!element.isConnected) return;
    const controls = [...element.querySelectorAll('[name]')];
    setParams(Object.fromEntries(controls.map((input) => [input.name, valueOf(input) || ''])));
    onchange();
  }
  return element;
}

/**
 * A polled table of one endpoint. Each filter is sent as the query parameter of the same name.
 *
 * @param {TableSpec} spec
 * @param {string} [spec.path]
 * @param {(query: object, signal: AbortSignal) => Promise<*>} [spec.load] Replaces `path`.
 * @param {string} [spec.items] The response's field that holds the rows, unless it is an array.
 * @param {HTMLElement[]} [spec.filters]
 * @param {number} [spec.limit]
 * @param {(response: *) => *} [spec.above] Content to show above the table.
 * @param {(response: *) => [string, *?]} [spec.explainEmpty] Replaces `empty`, even with filters.
 * @param {(response: *) => string} [spec.extent] Replaces the total in the footer.
 * @param {number} [spec.intervalMs]
 */
export function list(signal, spec) {
  const { path, items, filters = [], limit = PAGE_SIZE, above } = spec;
  const load = spec.load ?? ((query, request) => api.get(path, query, request));
  const names = filters.map((filter) => filter.querySelector('[name]').name);
  let earlierCursors = [];

  const resource = new Resource(signal, loadPage, spec.intervalMs);

  function loadPage(request) {
    const query = Object.fromEntries([...names, 'from'].map((name) => [name, param(name)]));
    return load(items && { ...query, limit }, request);
  }

  function showPage(from, earlier) {
    earlierCursors = earlier;
    setParams({ from });
    resource.requery();
  }

  function pager(shown, response) {
    const { total = shown, next } = response;
    const extent = spec.extent?.(response) ?? `${count(total)} in total`;
    const from = param('from');
    const step = (label, isPossible, go) => {
      const onclick = () => isPossible && !resource.isOutdated && go();
      return h('button.button', { 'aria-disabled': String(!isPossible), onclick }, label);
    };
    const back = () => showPage(earlierCursors.at(-1), earlierCursors.slice(0, -1));
    const forward = () => showPage(next, [...earlierCursors, from]);
    const steps = [step('Previous', from, back), step('Next', next, forward)];
    return tableFooter(
      h('span', `${count(shown)} shown · ${extent}`),
      (from || next) && h('nav.buttons', { 'aria-label': 'Pages' }, steps),
    );
  }

  function render(response) {
    const rows = items ? response[items] : response;
    const isFiltered = names.some(param);
    const empty = isFiltered ? ['No matches', 'Try other search terms.', 'search'] : spec.empty;
    return [
      above?.(response),
      table({ ...spec, empty: spec.explainEmpty?.(response) ?? empty }, rows),
      (rows.length > 0 || param('from') || response.next) && pager(rows.length, response),
    ];
  }

  return h(
    'div.card',
    filters.length > 0 && filterBar(filters, () => showPage('', [])),
    live(resource, signal, render),
  );
}
