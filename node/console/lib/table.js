/** Sortable tables, and lists with filters and cursor paging whose state is kept in the URL. */

import { emptyState } from './components.js';
import { h, patch } from './dom.js';
import { field, valueOf } from './form.js';
import { NONE, bytes, compareText, count } from './format.js';
import { icon } from './icons.js';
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
 * @property {(row: *) => ?(number | string)} [sortKey] By default, the time or text in the cell.
 *
 * @typedef {object} TableSpec
 * @property {string} label The accessible name.
 * @property {Column[]} columns
 * @property {(row: *) => *} [key] Identifies a row across updates.
 * @property {[string, *?]} empty A title and an explanation, shown if there are no rows.
 * @property {boolean} [isPartial] Whether there are further rows, which sorting does not cover.
 * @property {boolean} [hasFixedOrder] Disables sorting, where another order would mislead.
 */

export function column(title, cell, kind, sortKey) {
  return { title, cell, kind, sortKey };
}

export function numberColumn(title, value, format) {
  return column(title, (row) => format(value(row)), 'number', value);
}

export function countColumn(title, value) {
  return numberColumn(title, value, count);
}

export function bytesColumn(title, value) {
  return numberColumn(title, value, bytes);
}

export function actionsColumn(cell) {
  return column('Actions', cell, 'actions');
}

/** @param {TableSpec} spec */
export function table(spec, rows) {
  if (rows.length === 0) return emptyState(...spec.empty);
  return h('div.table-scroll', { tabindex: 0 }, sortedTable(spec, rows));
}

/** The order is in the URL, as `sort-TABLE=COLUMN.DIRECTION`. */
function sortedTable(spec, rows) {
  const { label, columns, key, isPartial, hasFixedOrder } = spec;
  const parameter = `sort-${slug(label)}`;
  const [sortedName, direction] = param(parameter).split('.');
  const sortable = hasFixedOrder ? [] : columns.filter(({ kind }) => kind !== 'actions');
  const sorted = sortable.find(({ title }) => slug(title) === sortedName);

  function heading(shown) {
    const { title, kind } = shown;
    const current = shown === sorted && direction;
    function onclick({ currentTarget }) {
      const next = nextDirection(kind, current);
      setParams({ [parameter]: next && `${slug(title)}.${next}` });
      patch(currentTarget.closest('.table-scroll'), sortedTable(spec, rows));
    }
    const content = sortable.includes(shown)
      ? h('button.sort', { type: 'button', onclick }, title, icon('chevron'))
      : title;
    return h('th', { scope: 'col', class: kind, 'aria-sort': current }, content);
  }

  const cells = (row) =>
    columns.map(({ title, cell, kind }) =>
      h('td', { class: kind, 'data-title': title }, cell(row)),
    );
  const ordered = sorted ? sortRows(rows, sorted, direction) : rows;
  return h(
    'table',
    { 'aria-label': label },
    h('thead', h('tr', columns.map(heading)), sorted && isPartial && partialNote(columns)),
    h(
      'tbody',
      ordered.map((row) => h('tr', { key: key?.(row) }, cells(row))),
    ),
  );
}

/** Goes below the headings, so that they stay under the pointer. */
function partialNote(columns) {
  const text = 'Only the rows on this page are sorted.';
  return h('tr', h('td.sort-note', { colspan: columns.length }, text));
}

function slug(title) {
  return title.toLowerCase().replace(/\W+/g, '-');
}

/** Numbers start with the largest. The third click restores the original order. */
function nextDirection(kind, current) {
  const cycle = kind === 'number' ? ['descending', 'ascending'] : ['ascending', 'descending'];
  return cycle[cycle.indexOf(current) + 1];
}

/** Rows without a value come last in both directions. */
function sortRows(rows, { cell, sortKey = (row) => shownValue(cell(row)) }, direction) {
  const sign = direction === 'descending' ? -1 : 1;
  const entries = rows.map((row) => ({ row, value: sortKey(row) ?? null }));
  entries.sort(({ value: a }, { value: b }) => {
    if (a === null || b === null) return (a === null) - (b === null);
    return sign * (typeof a === 'number' ? a - b : compareText(a, b));
  });
  return entries.map(({ row }) => row);
}

function shownValue(content) {
  const cell = h('td', content);
  const text = cell.querySelector('time')?.dateTime ?? cell.textContent;
  return text === '' || text === NONE ? null : text;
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
    const isPartial = Boolean(param('from') || response.next) || response.total > rows.length;
    return [
      above?.(response),
      table({ isPartial, ...spec, empty: spec.explainEmpty?.(response) ?? empty }, rows),
      (rows.length > 0 || param('from') || response.next) && pager(rows.length, response),
    ];
  }

  return h(
    'div.card',
    filters.length > 0 && filterBar(filters, () => showPage('', [])),
    live(resource, signal, render),
  );
}
