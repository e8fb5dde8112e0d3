// Describes elements, and patches the page to match, so that a refresh keeps focus, selection and
// scroll position. This is the only module that creates nodes. A string child is always a text node.

const SVG = "http://www.w3.org/2000/svg";

/** The description that each element was last patched to. */
const rendered = new WeakMap();

/**
 * Describes an element. `selector` is a tag with optional classes, such as "p.muted". The first
 * argument after it may be attributes, among them `key` (identity in a list), `style` (CSS
 * properties) and `on…` (handlers). Children that are null, undefined or false are left out.
 */
export function h(selector, ...rest) {
  const attributes = isAttributes(rest[0]) ? rest.shift() : {};
  const [tag, ...classes] = selector.split(".");
  const names = [...classes, attributes.class].filter(Boolean).join(" ");
  const children = rest.flat(Infinity).filter((child) => !isAbsent(child));
  return new Description(tag, { ...attributes, class: names || null }, children);
}

class Description {
  constructor(tag, attributes, children) {
    Object.assign(this, { tag, attributes, children });
  }
}

function isAttributes(value) {
  return value?.constructor === Object;
}

function isAbsent(value) {
  return value === null || value === undefined || value === false;
}

/** Makes the children of `parent` match `children`. */
export function patch(parent, children) {
  const spare = [...parent.childNodes];
  const nodes = children.map((child) => {
    const index = spare.findIndex((node) => matches(node, child));
    return update(index < 0 ? create(parent, child) : spare.splice(index, 1)[0], child);
  });
  spare.forEach((node) => node.remove());
  nodes.forEach((node, index) => {
    const current = parent.childNodes[index] ?? null;
    if (current !== node) parent.insertBefore(node, current);
  });
}

function matches(node, child) {
  if (!(child instanceof Description)) return node.nodeType === Node.TEXT_NODE;
  const old = rendered.get(node);
  return old?.tag === child.tag && old.attributes.key === child.attributes.key;
}

function create(parent, child) {
  if (!(child instanceof Description)) return document.createTextNode("");
  const isSvg = child.tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, child.tag) : document.createElement(child.tag);
}

function update(node, child) {
  if (!(child instanceof Description)) {
    if (node.data !== String(child)) node.data = child;
    return node;
  }
  const old = rendered.get(node)?.attributes ?? {};
  for (const name of Object.keys({ ...old, ...child.attributes })) {
    if (name !== "key" && old[name] !== child.attributes[name]) set(node, name, child.attributes[name]);
  }
  rendered.set(node, child);
  patch(node, child.children);
  return node;
}

function set(element, name, value) {
  if (name.startsWith("on")) {
    element[name] = value ?? null;
  } else if (name === "style") {
    // The content security policy forbids the style attribute, but not the object model.
    element.removeAttribute("style");
    Object.entries(value ?? {}).forEach((property) => element.style.setProperty(...property));
  } else if (isAbsent(value)) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value);
  }
}
