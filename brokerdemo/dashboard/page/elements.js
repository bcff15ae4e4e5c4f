// Small helpers that the other files share.
"use strict";

const at = (id) => document.getElementById(id);

/** Create an element: `element("td", {class: "leader"}, "3")`. Null and false attributes and children are skipped. */
function element(tag, attributes = {}, ...children) {
  return filled(document.createElement(tag), attributes, children);
}

/** Create an SVG element, like `element`. */
function shape(tag, attributes = {}, ...children) {
  return filled(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** Create a button. Pass its handler as the attribute `onclick`. */
function button(attributes, ...children) {
  return element("button", { type: "button", ...attributes }, ...children);
}

/** Create a legend, given the text for the classes of each symbol. */
function legendOf(texts) {
  const items = Object.entries(texts).map(([kind, text]) => element("span", {}, element("i", { class: kind }), text));
  return element("span", { class: "legend", "aria-hidden": "true" }, items);
}

/** Show the dialog `id`, and call `then` once it is closed. Its title has the focus, in case a key repeats. */
function showDialog(id, title, content, closing, then = null) {
  const heading = element("h2", { id: `${id}-title`, tabindex: -1, autofocus: true }, title);
  const close = element("form", { method: "dialog" }, element("button", { class: "main" }, closing));
  at(id).replaceChildren(heading, content, close);
  at(id).onclose = then;
  if (!at(id).open) at(id).showModal();
}

/** Give a node its attributes and children. An attribute such as `onclick` becomes an event listener. */
function filled(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) node.addEventListener(name.slice(2), value);
    else if (value !== false && value != null) node.setAttribute(name, value === true ? "" : value);
  }
  node.append(...children.flat().filter((child) => child != null && child !== false));
  return node;
}

/** Set an element's text only if it differs, which preserves focus, selection and running animations. */
function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/** Set the text of an element that has a fixed height. */
function setFittedText(node, text) {
  if (node.textContent === text) return;
  node.replaceChildren(element("span", {}, text));
  fit(node);
}

/** Make an element's child fit, so that a long text moves nothing and is not cut. The `spare` parts of the child are
 * hidden one by one, and only then is its font size reduced. */
function fit(node, spare = []) {
  const overflows = () => node.firstChild?.offsetHeight > node.clientHeight + 1;
  node.firstChild?.style.removeProperty("font-size");
  for (const part of spare) part.hidden = false;
  for (const part of spare) part.hidden = overflows();
  for (let percent = 95; overflows() && percent >= 35; percent -= 5) node.firstChild.style.fontSize = `${percent}%`;
}

/** Return true unless the last call for this `owner` had the same `state`. Redrawing would lose a click or a focus. */
function hasChanged(owner, ...state) {
  const before = owner.drawn;
  owner.drawn = JSON.stringify(state);
  return owner.drawn !== before;
}

/** Replace an element's children. A focus that this would lose goes to the `heir`, or else to the enclosing panel. */
function replaceKeepingFocus(node, children, heir) {
  const focused = node.contains(document.activeElement) && document.activeElement;
  node.replaceChildren(...children);
  const candidates = focused ? [focused, heir, node.closest("[tabindex]")] : [];
  candidates.find((one) => one?.isConnected && !one.disabled)?.focus({ preventScroll: true });
}

/** Give a list one item for each key, and call `draw(item, key)`. Items are kept, so their buttons stay clickable. */
function fill(list, keys, draw) {
  const known = new Map([...list.children].map((item) => [item.key, item]));
  const items = keys.map((key) => known.get(key) ?? Object.assign(element("li"), { key }));
  if (hasChanged(list, keys)) replaceKeepingFocus(list, items);
  for (const item of items) draw(item, item.key);
}

/** Store a setting in the browser if a `value` is given, and return the stored one, or null. */
function stored(name, value, storage = "localStorage") {
  try {
    // a page that was opened from a file may have no storage
    if (value !== undefined) window[storage].setItem(name, value);
    return window[storage].getItem(name);
  } catch {
    return null;
  }
}

/** Format milliseconds for display: 31.4 ms, 118 ms, 1.65 s. */
function duration(ms) {
  if (ms >= 999.5) return `${(ms / 1000).toFixed(ms < 9995 ? 2 : 1)} s`;
  return `${ms < 99.95 ? ms.toFixed(1) : Math.round(ms)} ms`;
}

const sum = (numbers) => numbers.reduce((total, one) => total + one, 0);
const capitalized = (text) => text[0].toUpperCase() + text.slice(1);
const plural = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

const still = matchMedia("(prefers-reduced-motion: reduce)");

// ---- the state of a cluster: values by keys like `partition demo/0`, as page_state.py explains them -------------------

/** Return the keys that start with `prefix`, without that prefix, sorted so that demo/2 precedes demo/10. */
function keysOf(values, prefix) {
  const keys = Object.keys(values).filter((key) => key.startsWith(prefix));
  return keys.map((key) => key.slice(prefix.length)).sort(naturally);
}

/** Return the values whose keys start with `prefix`, in the order of `keysOf`. */
const valuesOf = (values, prefix) => keysOf(values, prefix).map((name) => values[prefix + name]);

const naturally = new Intl.Collator("en", { numeric: true }).compare; // `localeCompare` would create one for each call

/** Apply changes to `values`. A null value deletes its key. */
function apply(values, changes) {
  for (const [key, value] of Object.entries(changes)) {
    if (value === null) delete values[key];
    else values[key] = value;
  }
}
