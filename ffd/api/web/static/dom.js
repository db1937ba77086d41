// Build and update DOM nodes. A string always becomes a text node, so users' text is never parsed as markup.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | readonly (Leaf | readonly (Leaf | readonly Leaf[])[])[]} Child */
/** @typedef {Record<string, string | number | boolean | undefined | ((event: any) => unknown)>} Props */

const COPIED_PROPERTIES = ["onclick", "onchange", "checked", "selected"];

/**
 * Create an HTML element. Props are attributes, except for functions, which are handlers such as `onclick`.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props} [props]
 * @param {Child[]} children
 */
export function h(tag, props = {}, ...children) {
  return fill(document.createElement(tag), props, children);
}

/**
 * Create an SVG element.
 * @template {keyof SVGElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props} [props]
 * @param {Child[]} children
 */
export function svg(tag, props = {}, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), props, children);
}

/**
 * @template {HTMLElement | SVGElement} T
 * @param {T} element
 * @param {Props} props
 * @param {Child[]} children
 */
function fill(element, props, children) {
  for (const [name, value] of Object.entries(props)) {
    if (typeof value === "function") Reflect.set(element, name, value);
    else if (value !== false && value !== undefined) setAttribute(element, name, value === true ? "" : String(value));
  }
  for (const node of nodes(children)) element.append(node);
  return element;
}

/** @param {HTMLElement | SVGElement} element @param {string} name @param {string} value */
function setAttribute(element, name, value) {
  if (name === "style") element.style.cssText = value; // The content security policy forbids the attribute.
  else element.setAttribute(name, value);
}

/** @param {Child[]} children @returns {Node[]} */
function nodes(children) {
  return children
    .flat(3)
    .filter((child) => child !== false && child !== null && child !== undefined && child !== "")
    .map((child) => (child instanceof Node ? child : document.createTextNode(String(child))));
}

/**
 * Make the content of `parent` equal to `children`, but keep the existing nodes where possible, so that a refresh
 * does not disturb the focus, a text selection or a scroll position. Nodes are matched by `data-key`, or else in order.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function patch(parent, ...children) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const node of [...parent.childNodes].reverse()) {
    const similar = unused.get(keyOf(node)) ?? [];
    similar.push(node);
    unused.set(keyOf(node), similar);
  }
  const wanted = nodes(children).map((node) => {
    const old = unused.get(keyOf(node))?.pop();
    if (old) copy(node, old);
    return old ?? node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Node} node */
function keyOf(node) {
  return `${node.nodeName} ${node instanceof Element ? node.getAttribute("data-key") : ""}`;
}

/** @param {Node} source @param {Node} target */
function copy(source, target) {
  if (!(source instanceof Element && (target instanceof HTMLElement || target instanceof SVGElement))) {
    if (target.nodeValue !== source.nodeValue) target.nodeValue = source.nodeValue;
    return;
  }
  for (const name of target.getAttributeNames()) {
    if (!source.hasAttribute(name) && name !== "open") target.removeAttribute(name); // The user opens <details>.
  }
  for (const { name, value } of source.attributes) {
    if (target.getAttribute(name) !== value) setAttribute(target, name, value);
  }
  for (const name of COPIED_PROPERTIES) {
    if (name in source) Reflect.set(target, name, Reflect.get(source, name));
  }
  if (!(target instanceof HTMLSelectElement && target.isEqualNode(source) && target.matches(":focus"))) {
    patch(target, [...source.childNodes]);
  }
}
