// Builds and updates the page. Strings only ever become text nodes or attribute values, and the
// content security policy refuses every way of parsing one as HTML.

// Control characters, and those that reverse or hide text, as in "photo\u202egpj.exe".
const INVISIBLE = /[\u0000-\u001f\u007f-\u009f\u061c\u200b\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;
const properties = new WeakMap();

export function visible(text) {
  return text.replace(INVISIBLE, (it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/** Returns an element. `tag` may end with classes, as in "p.muted". Attributes are optional. */
export function h(tag, ...content) {
  return fill((name) => document.createElement(name), tag, content);
}

export function svg(tag, ...content) {
  return fill((name) => document.createElementNS("http://www.w3.org/2000/svg", name), tag, content);
}

function fill(create, tag, content) {
  const [name, ...classes] = tag.split(".");
  const element = create(name);
  element.classList.add(...classes.filter(Boolean));
  const assigned = {};
  const attributes = content[0]?.constructor === Object ? content.shift() : {};
  for (const [key, value] of Object.entries(attributes)) {
    if (key.startsWith("on") || key === "model") assigned[key] = value;
    else if (value === true) element.setAttribute(key, "");
    else if (value !== false && value != null) element.setAttribute(key, value);
  }
  properties.set(Object.assign(element, assigned), assigned);
  element.append(...nodes(content));
  return element;
}

function nodes(content) {
  return content
    .flat(Infinity)
    .filter((it) => it != null && it !== false && it !== "")
    .map((it) => (it instanceof Node ? it : new Text(visible(String(it)))));
}

/** Makes the children of `parent` equal to `content`, keeping focus, selection and typed text. */
export function patch(parent, ...content) {
  const fresh = nodes(content);
  const keyOf = (node) => node.getAttribute?.("data-key") ?? null;
  const keys = new Set(fresh.map(keyOf).filter(Boolean));
  const keyed = new Map();
  for (const child of [...parent.children].filter(keyOf)) {
    if (keys.has(keyOf(child))) keyed.set(keyOf(child), child);
    else child.remove();
  }
  fresh.forEach((node, index) => {
    const present = parent.childNodes[index] ?? null;
    const isReusable = present?.nodeName === node.nodeName && !keyOf(present);
    const match = keyOf(node) ? keyed.get(keyOf(node)) : isReusable && present;
    if (match) update(match, node);
    if (match !== present) parent.insertBefore(match || node, present);
  });
  while (parent.childNodes.length > fresh.length) parent.lastChild.remove();
}

function update(old, fresh) {
  if (old instanceof Text) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const assigned = properties.get(fresh);
  for (const key in properties.get(old)) if (!(key in assigned)) old[key] = null;
  properties.set(Object.assign(old, assigned), assigned);
  if (!("model" in assigned)) patch(old, ...fresh.childNodes); // A chart draws its own content.
}
