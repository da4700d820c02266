/**
 * The page as a function of what is known: views give descriptions of elements, and `show` makes the document like them.
 * What has not changed is not touched, so that focus, selection and scrolling stay.
 *
 * Texts become text nodes and attributes only, never markup: names come from other machines.
 */

/** @typedef {string | number | false | null | undefined} Text */
/** @typedef {{tag: string, props: Record<string, any>, children: (string | Part)[]}} Part */
/** @typedef {Part | Text | Child[]} Child */

const SVG = "http://www.w3.org/2000/svg";

/** What an element was made like last. @type {WeakMap<Element, Record<string, any>>} */
const made = new WeakMap();

/**
 * Describes an element. Of `props`, `key` tells it from its siblings, `on…` are handlers, `style` has CSS properties,
 * `mount` is called with the new element, and everything else is an attribute.
 * @param {string} tag @param {Record<string, any> | null} [props] @param {...Child} children @returns {Part}
 */
export function h(tag, props, ...children) {
  return { tag, props: props ?? {}, children: flat(children) };
}

/** @param {Child[]} children @returns {(string | Part)[]} */
function flat(children) {
  /** @type {(string | Part)[]} */
  const parts = [];
  for (const child of children) {
    if (Array.isArray(child)) parts.push(...flat(child));
    else if (typeof child === "object" && child !== null) parts.push(child);
    else if (child !== false && child !== undefined && child !== null && child !== "") parts.push(String(child));
  }
  return parts;
}

/** What is to be called once new elements are in the document. @type {(() => void)[]} */
const mounted = [];

/** Makes the children of an element like this. @param {Element} parent @param {...Child} children */
export function show(parent, ...children) {
  const focused = document.activeElement;
  fill(parent, children);
  for (const mount of mounted.splice(0)) mount();
  // An element that was moved has lost the focus.
  if (focused instanceof HTMLElement && focused.isConnected && document.activeElement === document.body) focused.focus({ preventScroll: true });
}

/** @param {Element} parent @param {Child[]} children */
function fill(parent, children) {
  const parts = flat(children);
  const wanted = new Set(parts.map((part) => typeof part === "object" && part.props.key));
  /** @type {Map<any, Element>} */
  const keyed = new Map();
  for (const old of [...parent.children]) {
    const key = made.get(old)?.key;
    if (key === undefined) continue;
    // What is no longer wanted goes first: then what stands behind it need not be moved.
    if (wanted.has(key)) keyed.set(key, old);
    else old.remove();
  }
  let at = parent.firstChild;
  for (const child of parts) {
    const node = typeof child === "string" ? text(at, child) : element(parent, at, child, keyed);
    if (node === at) at = at.nextSibling;
    else parent.insertBefore(node, at);
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

/** @param {ChildNode | null} at @param {string} wanted @returns {ChildNode} */
function text(at, wanted) {
  if (at?.nodeType !== Node.TEXT_NODE) return document.createTextNode(wanted);
  if (at.nodeValue !== wanted) at.nodeValue = wanted;
  return at;
}

/** @param {Element} parent @param {ChildNode | null} at @param {Part} part @param {Map<any, Element>} keyed */
function element(parent, at, part, keyed) {
  const { tag, props, children } = part;
  const same = props.key === undefined ? at : keyed.get(props.key);
  let node = same instanceof Element && same.localName === tag && made.get(same)?.key === props.key ? same : null;
  // Two with one key are two elements all the same.
  keyed.delete(props.key);
  const isNew = node === null;
  if (node === null) {
    const isSvg = tag === "svg" || parent.namespaceURI === SVG;
    node = isSvg ? document.createElementNS(SVG, tag) : document.createElement(tag);
  }
  dress(node, props);
  // Before its value: a list has none without its options.
  fill(node, children);
  if (isNew || made.get(node)?.value !== props.value) setValue(node, props.value);
  made.set(node, props);
  if (isNew && props.mount) mounted.push(() => props.mount(node));
  return node;
}

/** @param {Element} node @param {any} value */
function setValue(node, value) {
  if (value !== undefined && "value" in node && node.value !== value) node.value = value;
}

/** @param {Element} node @param {Record<string, any>} props */
function dress(node, props) {
  const before = made.get(node) ?? {};
  for (const name of new Set([...Object.keys(before), ...Object.keys(props)])) {
    const value = props[name];
    if (name === "key" || name === "mount" || name === "value") continue;
    if (name === "style") {
      // Not as an attribute, which the page's policy forbids.
      const { style } = /** @type {HTMLElement} */ (node);
      for (const property of Object.keys({ ...before.style, ...value })) style.setProperty(property, value?.[property] ?? null);
    } else if (name.startsWith("on")) /** @type {any} */ (node)[name] = value ?? null;
    else if (value === before[name]) continue;
    else if (name === "checked" || name === "indeterminate") /** @type {any} */ (node)[name] = Boolean(value);
    else if (value === undefined || value === false || value === null) node.removeAttribute(name);
    else node.setAttribute(name, value === true ? "" : String(value));
  }
}
