/** Sortable tables, and lists with filters and cursor paging whose state is kept in the URL. */

import { present } from './assert.js';
import { emptyState } from './components.js';
import { h, patch } from './dom.js';
import { controlsOf, field, valueOf } from './form.js';
import { NONE, bytes, compareText, count } from './format.js';
import { icon } from './icons.js';
import { Resource, live } from './resource.js';
import { param, setParams } from './router.js';
import { api } from './session.js';

/** @import { Exact, Path, Query, Result } from '../types.js' */
/** @import { Child, ControlEvent } from './dom.js' */
/** @import { Field, FieldSpec } from './form.js' */

/**
 * @typedef {Parameters<typeof emptyState>} Empty
 * @typedef {Maybe<number | string>} SortKey
 * @typedef {Maybe<'number' | 'actions' | 'wrap'>} ColumnKind
 */

const PAGE_SIZE = 50;
export const TYPING_DELAY_MS = 250;

/**
 * @template R
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: R) => Child} cell
 * @property {ColumnKind} [kind]
 * @property {(row: R) => SortKey} [sortKey] By default, the time or text in the cell.
 */

/**
 * @template R
 * @typedef {object} TableSpec
 * @property {string} label The accessible name.
 * @property {Column<R>[]} columns
 * @property {(row: R) => unknown} [key] Identifies a row across updates.
 * @property {Empty} empty A title and an explanation, shown if there are no rows.
 * @property {boolean} [isPartial] Whether there are further rows, which sorting does not cover.
 * @property {boolean} [hasFixedOrder] Disables sorting, where another order would mislead.
 */

/**
 * @template R
 * @param {string} title
 * @param {(row: R) => Child} cell
 * @param {ColumnKind} [kind]
 * @param {(row: R) => SortKey} [sortKey]
 * @returns {Column<R>}
 */
export function column(title, cell, kind, sortKey) {
  return { title, cell, kind, sortKey };
}

/**
 * @template R
 * @param {string} title
 * @param {(row: R) => Maybe<number>} value
 * @param {(value: Maybe<number>) => string} format
 */
export function numberColumn(title, value, format) {
  return column(title, (row) => format(value(row)), 'number', value);
}

/**
 * @template R
 * @param {string} title
 * @param {(row: R) => Maybe<number>} value
 */
export function countColumn(title, value) {
  return numberColumn(title, value, count);
}

/**
 * @template R
 * @param {string} title
 * @param {(row: R) => Maybe<number>} value
 */
export function bytesColumn(title, value) {
  return numberColumn(title, value, bytes);
}

/**
 * @template R
 * @param {(row: R) => Child} cell
 */
export function actionsColumn(cell) {
  return column('Actions', cell, 'actions');
}

/**
 * @template R
 * @param {TableSpec<R>} spec
 * @param {R[]} rows
 */
export function table(spec, rows) {
  if (rows.length === 0) return emptyState(...spec.empty);
  return h('div.table-scroll', { tabindex: 0 }, sortedTable(spec, rows));
}

/**
 * The order is in the URL, as `sort-TABLE=COLUMN.DIRECTION`.
 *
 * @template R
 * @param {TableSpec<R>} spec
 * @param {R[]} rows
 */
function sortedTable(spec, rows) {
  const { label, columns, key, isPartial, hasFixedOrder } = spec;
  const parameter = `sort-${slug(label)}`;
  const [sortedName, direction] = param(parameter).split('.');
  const sortable = hasFixedOrder ? [] : columns.filter(({ kind }) => kind !== 'actions');
  const sorted = sortable.find(({ title }) => slug(title) === sortedName);

  /** @param {Column<R>} shown */
  function heading(shown) {
    const { title, kind } = shown;
    const current = shown === sorted ? direction : undefined;
    /** @param {{currentTarget: Element}} event */
    function onclick({ currentTarget }) {
      const next = nextDirection(kind, current);
      setParams({ [parameter]: next && `${slug(title)}.${next}` });
      patch(present(currentTarget.closest('.table-scroll')), sortedTable(spec, rows));
    }
    const content = sortable.includes(shown)
      ? h('button.sort', { type: 'button', onclick }, title, icon('chevron'))
      : title;
    return h('th', { scope: 'col', class: kind, 'aria-sort': current }, content);
  }

  /** @param {R} row */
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

/**
 * Goes below the headings, so that they stay under the pointer.
 *
 * @param {unknown[]} columns
 */
function partialNote(columns) {
  const text = 'Only the rows on this page are sorted.';
  return h('tr', h('td.sort-note', { colspan: columns.length }, text));
}

/** @param {string} title */
function slug(title) {
  return title.toLowerCase().replace(/\W+/g, '-');
}

/**
 * Numbers start with the largest. The third click restores the original order.
 *
 * @param {ColumnKind} [kind]
 * @param {string} [current]
 */
function nextDirection(kind, current) {
  const cycle = kind === 'number' ? ['descending', 'ascending'] : ['ascending', 'descending'];
  return cycle[cycle.indexOf(current ?? '') + 1];
}

/**
 * Rows without a value come last in both directions.
 *
 * @template R
 * @param {R[]} rows
 * @param {Column<R>} column
 * @param {string} direction
 */
function sortRows(rows, { cell, sortKey = (row) => shownValue(cell(row)) }, direction) {
  const sign = direction === 'descending' ? -1 : 1;
  const entries = rows.map((row) => ({ row, value: sortKey(row) ?? null }));
  entries.sort(({ value: a }, { value: b }) => {
    if (a === null || b === null) return Number(a === null) - Number(b === null);
    return sign * (typeof a === 'number' ? a - Number(b) : compareText(a, String(b)));
  });
  return entries.map(({ row }) => row);
}

/** @param {Child} content */
function shownValue(content) {
  const cell = h('td', content);
  const text = cell.querySelector('time')?.dateTime ?? cell.textContent;
  return text === '' || text === NONE ? null : text;
}

/** @param {...Child} content */
export function tableFooter(...content) {
  return h('div.table-footer', content);
}

/**
 * A field for `filterBar`, which starts with the value of the URL parameter `name`.
 *
 * @template {string} N
 * @param {N} name
 * @param {string} label
 * @param {FieldSpec} spec
 */
export function filterField(name, label, spec) {
  return field(name, label, { value: param(name), ...spec });
}

/**
 * @template {string} [N='search']
 * @param {string} placeholder
 * @param {N} [name]
 * @param {string} [label]
 * @returns {Field<NoInfer<N>>}
 */
export function searchField(placeholder, name = /** @type {N} */ ('search'), label = 'Search') {
  return filterField(name, label, { type: 'search', placeholder });
}

/**
 * Copies the values of `fields` to the URL as they are edited, and then calls `onchange`.
 *
 * @param {HTMLElement[]} fields
 * @param {() => void} onchange
 */
export function filterBar(fields, onchange) {
  const element = h('div.filters', { role: 'search', oninput }, fields);
  /** @type {number | undefined} */
  let timer;

  /** @param {ControlEvent} event */
  function oninput({ target }) {
    clearTimeout(timer);
    timer = setTimeout(apply, target.type === 'search' ? TYPING_DELAY_MS : 0);
  }

  function apply() {
    if (!element.isConnected) return;
    const controls = controlsOf(element);
    setParams(Object.fromEntries(controls.map((input) => [input.name, valueOf(input) || ''])));
    onchange();
  }
  return element;
}

/**
 * @template {string} N The names of the filters.
 * @typedef {Record<N | 'from', string> & {limit: number}} ListQuery
 */

/**
 * @template Q, T
 * @typedef {(query: Q, signal: AbortSignal) => Promise<T>} Loader
 */

/**
 * Where a list gets its responses `T`, and their rows `R`.
 *
 * @template Q, T, R
 * @typedef {object} Source
 * @property {Loader<Q, T>} load
 * @property {(response: T) => {rows: R[], total?: number, next?: ?string}} read
 */

/**
 * @template {Path<'get'>} P
 * @param {P} path
 * @returns {Loader<Query<'get', P>, Result<'get', P>>}
 */
export function endpoint(path) {
  return (query, signal) =>
    api.get(path, /** @type {Exact<typeof query, typeof query>} */ (query), signal);
}

/**
 * A source whose responses have their rows in the field `items`, and a cursor to the next page.
 * The type of `items` demands that cursor, because the API describes it as optional.
 *
 * @template {{from?: unknown, limit?: unknown}} Q
 * @template {string} K
 * @template {Record<K, unknown[]> & {total: number, next?: ?string}} T
 * @param {Loader<Q, T>} load
 * @param {'next' extends keyof T ? K : never} items
 * @returns {Source<Q, T, T[K][number]>}
 */
export function paged(load, items) {
  return { load, read: (page) => ({ rows: page[items], total: page.total, next: page.next }) };
}

/**
 * Like `paged`, for responses without a cursor.
 *
 * @template Q
 * @template {string} K
 * @template {Record<K, unknown[]>} T
 * @param {Loader<Q, T>} load
 * @param {K} items
 * @returns {Source<Q, T, T[K][number]>}
 */
export function singlePage(load, items) {
  return { load, read: (page) => ({ rows: page[items] }) };
}

/**
 * A source that takes no query, and whose response is the array of all rows.
 *
 * @template R
 * @param {Loader<{}, R[]>} load
 * @returns {Source<{}, R[], R>}
 */
export function unpaged(load) {
  return { load: (_, signal) => load({}, signal), read: (rows) => ({ rows }) };
}

/**
 * @template T, R, N
 * @typedef {Omit<TableSpec<R>, 'empty'> & ListOptions<T, N>} ListSpec
 */

/**
 * @template T, N
 * @typedef {object} ListOptions
 * @property {Empty | ((response: T) => Empty)} empty A function also applies with filters.
 * @property {Field<N>[]} [filters]
 * @property {number} [limit]
 * @property {(response: T) => Child} [above] Content to show above the table.
 * @property {(response: T) => string} [extent] Replaces the total in the footer.
 * @property {number} [intervalMs]
 */

/**
 * A polled table. Each filter is sent as the query parameter of the same name.
 *
 * @template Q, T, R
 * @param {AbortSignal} signal
 * @param {Source<Q, T, R>} source
 * @param {ListSpec<NoInfer<T>, NoInfer<R>, NoInfer<keyof Q>>} spec
 */
export function list(signal, source, spec) {
  const { filters = [], limit = PAGE_SIZE, above } = spec;
  const names = filters.flatMap(controlsOf).map(({ name }) => name);
  /** @type {string[]} */
  let earlierCursors = [];

  const resource = new Resource(signal, loadPage, spec.intervalMs);

  /** @param {AbortSignal} request */
  function loadPage(request) {
    const query = Object.fromEntries([...names, 'from'].map((name) => [name, param(name)]));
    return source.load(/** @type {Q} */ ({ ...query, limit }), request);
  }

  /**
   * @param {Maybe<string>} from
   * @param {string[]} earlier
   */
  function showPage(from, earlier) {
    earlierCursors = earlier;
    setParams({ from });
    resource.requery();
  }

  /**
   * @param {number} shown
   * @param {T} response
   */
  function pager(shown, response) {
    const { total = shown, next } = source.read(response);
    const extent = spec.extent?.(response) ?? `${count(total)} in total`;
    const from = param('from');
    /**
     * @param {string} label
     * @param {Maybe<string>} isPossible
     * @param {() => void} go
     */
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

  /**
   * @param {T} response
   * @returns {Empty}
   */
  function explainEmpty(response) {
    if (typeof spec.empty === 'function') return spec.empty(response);
    const isFiltered = names.some(param);
    return isFiltered ? ['No matches', 'Try other search terms.', 'search'] : spec.empty;
  }

  /** @param {T} response */
  function render(response) {
    const { rows, total = rows.length, next } = source.read(response);
    const isPartial = Boolean(param('from') || next) || total > rows.length;
    return [
      above?.(response),
      table({ isPartial, ...spec, empty: explainEmpty(response) }, rows),
      (rows.length > 0 || param('from') || next) && pager(rows.length, response),
    ];
  }

  return h(
    'div.card',
    filters.length > 0 && filterBar(filters, () => showPage('', [])),
    live(resource, signal, render),
  );
}
