/** Building and updating DOM. Strings only ever become text nodes or attribute values. */

const SVG_NAMESPACE = 'http://www.w3.org/2000/svg';
const SVG_TAGS = new Set(['svg', 'g', 'path', 'line', 'circle', 'text']);

/** The properties that each element was last given. */
const propsOf = new WeakMap();

/**
 * Creates an element.
 *
 * @param {string} selector A tag name and optional classes, such as `span.badge`.
 * @param {...*} rest An optional object of properties, then the children. A property is an
 *   attribute, a handler (`onclick`), a `style` object, or a `key` that identifies the element for
 *   `patch`. Children may be nested in arrays; null, undefined, false and '' are skipped.
 */
export function h(selector, ...rest) {
  const [tag, ...classes] = selector.split('.');
  const given = rest[0]?.constructor === Object ? rest.shift() : {};
  const props = { ...given, class: [...classes, given.class].filter(Boolean).join(' ') || null };
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS(SVG_NAMESPACE, tag)
    : document.createElement(tag);
  setProps(element, props);
  element.append(...toNodes(rest));
  return element;
}

/**
 * Makes the children of `parent` look like `children` while keeping the nodes that are already
 * there, so that focus, text selection and scroll positions survive an update. Because the new
 * nodes may be discarded, they must not have state of their own.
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
    while (node !== position && node.contains(document.activeElement)) {
      position = position.nextSibling;
      position.previousSibling.remove();
    }
    if (node === position) position = position.nextSibling;
    else parent.insertBefore(node, position);
  }
}

/** Calls `render` whenever the size of `element` changes. */
export function onResize(element, signal, render) {
  // Rendering inside the callback would resize the element while it is being observed.
  const observer = new ResizeObserver(() => requestAnimationFrame(render));
  observer.observe(element);
  signal.addEventListener('abort', () => observer.disconnect());
}

function identify(node) {
  const props = propsOf.get(node);
  return `${node.nodeName} ${props?.key ?? node.classList?.[0]}`;
}

function update(existing, node) {
  if (node instanceof Text) {
    if (existing.data !== node.data) existing.data = node.data;
  } else {
    setProps(existing, propsOf.get(node));
    patch(existing, ...node.childNodes);
  }
  return existing;
}

function setProps(element, props) {
  const previous = propsOf.get(element) ?? {};
  for (const name of Object.keys({ ...previous, ...props })) {
    const value = props[name];
    if (name === 'key' || value === previous[name]) continue;
    if (name === 'style') Object.assign(element.style, value);
    else if (name.startsWith('on')) element[name] = value;
    else if (isBlank(value)) element.removeAttribute(name);
    else element.setAttribute(name, value === true ? '' : value);
  }
  propsOf.set(element, props);
}

function isBlank(value) {
  return value === null || value === undefined || value === false;
}

function toNodes(children) {
  return children
    .flat(Infinity)
    .filter((child) => !isBlank(child) && child !== '')
    .map((child) => (child instanceof Node ? child : new Text(child)));
}
