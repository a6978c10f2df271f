/** Building and updating DOM. Strings only ever become text nodes or attribute values. */

import { present } from './assert.js';

/**
 * @typedef {Maybe<Node | string | number | false> | Children} Child
 * @typedef {Child[]} Children
 * @typedef {HTMLInputElement | HTMLSelectElement | HTMLTextAreaElement} Control
 * @typedef {Event & {target: Control}} ControlEvent
 * @typedef {HTMLElementTagNameMap & Omit<SVGElementTagNameMap, 'a'>} Tags
 * @typedef {Handlers & Record<string, unknown>} Props
 */

/**
 * @typedef {object} Handlers
 * @property {((event: MouseEvent & {target: Element, currentTarget: Element}) => void) | null} [onclick]
 * @property {(event: KeyboardEvent & {currentTarget: Element}) => void} [onkeydown]
 * @property {(event: PointerEvent) => void} [onpointermove]
 * @property {((event: ControlEvent) => void) | null} [oninput]
 * @property {(event: ControlEvent) => void} [onchange]
 * @property {(event: Event) => void} [oncancel]
 */

/**
 * @template S
 * @typedef {Tags[(S extends `${infer Tag}.${string}` ? Tag : S) & keyof Tags]} ElementOf
 */

const SVG_NAMESPACE = 'http://www.w3.org/2000/svg';
const SVG_TAGS = new Set(['svg', 'g', 'path', 'line', 'circle', 'text']);

/**
 * The properties that each element was last given.
 *
 * @type {WeakMap<Node, Props>}
 */
const propsOf = new WeakMap();

/**
 * Creates an element.
 *
 * @template {keyof Tags | `${keyof Tags}.${string}`} S
 * @param {S} selector A tag name and optional classes, such as `span.badge`.
 * @param {Props | Child} [first] The properties, or else the first child. A property is an
 *   attribute, a handler (`onclick`), a `style` object, or a `key` that identifies the element for
 *   `patch`.
 * @param {...Child} rest Children may be nested; null, undefined, false and '' are skipped.
 */
export function h(selector, first, ...rest) {
  const [tag, ...classes] = selector.split('.');
  const given = isProps(first) ? first : {};
  const props = { ...given, class: [...classes, given.class].filter(Boolean).join(' ') || null };
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS(SVG_NAMESPACE, tag)
    : document.createElement(tag);
  setProps(element, props);
  element.append(...toNodes(isProps(first) ? rest : [first, rest]));
  return /** @type {ElementOf<S>} */ (element);
}

/**
 * Returns the first element with the tag, which `parent` must contain.
 *
 * @template {keyof HTMLElementTagNameMap} T
 * @param {Element} parent
 * @param {T} tag
 */
export function descendant(parent, tag) {
  return present(parent.querySelector(tag));
}

/**
 * Makes the children of `parent` look like `children` while keeping the nodes that are already
 * there, so that focus, text selection and scroll positions survive an update. Because the new
 * nodes may be discarded, they must not have state of their own.
 *
 * @param {Node} parent
 * @param {...Child} children
 */
export function patch(parent, ...children) {
  const candidates = Map.groupBy(parent.childNodes, identify);
  const nodes = toNodes(children).map((node) => {
    const existing = candidates.get(identify(node))?.shift();
    return existing ? update(existing, node) : node;
  });
  for (const unused of [...candidates.values()].flat()) unused.remove();

  let position = parent.firstChild;
  for (const node of nodes) {
    // Moving a node would take its focus, so the nodes before it make way and are inserted later.
    while (position && node !== position && node.contains(document.activeElement)) {
      const displaced = position;
      position = position.nextSibling;
      displaced.remove();
    }
    if (node === position) position = position.nextSibling;
    else parent.insertBefore(node, position);
  }
}

/**
 * Calls `render` whenever the size of `element` changes.
 *
 * @param {Element} element
 * @param {AbortSignal} signal
 * @param {() => void} render
 */
export function onResize(element, signal, render) {
  // Rendering inside the callback would resize the element while it is being observed.
  const observer = new ResizeObserver(() => requestAnimationFrame(render));
  observer.observe(element);
  signal.addEventListener('abort', () => observer.disconnect());
}

/** @param {Node} node */
function identify(node) {
  const props = propsOf.get(node);
  return `${node.nodeName} ${props?.key ?? (node instanceof Element ? node.classList[0] : '')}`;
}

/**
 * @param {Node} existing
 * @param {Node} node
 */
function update(existing, node) {
  if (node instanceof Text) {
    if (existing.nodeValue !== node.data) existing.nodeValue = node.data;
  } else {
    setProps(/** @type {HTMLElement | SVGElement} */ (existing), propsOf.get(node) ?? {});
    patch(existing, ...node.childNodes);
  }
  return existing;
}

/**
 * @param {HTMLElement | SVGElement} element
 * @param {Props} props
 */
function setProps(element, props) {
  const previous = propsOf.get(element) ?? {};
  for (const name of Object.keys({ ...previous, ...props })) {
    const value = props[name];
    if (name === 'key' || value === previous[name]) continue;
    if (name === 'style') Object.assign(element.style, value);
    else if (name.startsWith('on')) Reflect.set(element, name, value);
    else if (isBlank(value)) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? '' : String(value));
  }
  propsOf.set(element, props);
}

/**
 * @param {unknown} value
 * @returns {value is Props}
 */
function isProps(value) {
  return value?.constructor === Object;
}

/** @param {unknown} value */
function isBlank(value) {
  return value === null || value === undefined || value === false;
}

/** @param {unknown[]} children */
function toNodes(children) {
  return children
    .flat(Infinity)
    .filter((child) => !isBlank(child) && child !== '')
    .map((child) => (child instanceof Node ? child : new Text(String(child))));
}
