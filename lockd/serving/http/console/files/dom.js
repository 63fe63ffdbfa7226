// Creates and updates DOM elements. Text from users always becomes text nodes, never markup.

/** Creates an element. In `props`, a function is a listener, true is an empty attribute, and false or null is none. */
export function h(tag, props, ...children) {
  return filled(document.createElement(tag), props, children);
}

const SVG = "http://www.w3.org/2000/svg";

export function svg(tag, props, ...children) {
  return filled(document.createElementNS(SVG, tag), props, children);
}

function filled(element, props, children) {
  for (const [name, value] of Object.entries(props ?? {})) {
    if (value === false || value === null || value === undefined) continue;
    if (name === "key") element.key = value;
    else if (typeof value === "function") element[name] = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(
    ...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false),
  );
  return element;
}

const LISTENERS = ["onclick", "onchange", "oninput", "onsubmit"];

/** Updates the children of `parent` to match the given ones. Unchanged nodes are kept, which preserves focus and
 *  selection. An element with a key is matched by that key, even if it has moved.
 */
export function put(parent, ...children) {
  alignChildren(parent, h("div", {}, children));
}

function alignChildren(parent, fresh) {
  const keyed = new Map(
    [...parent.childNodes].filter((node) => node.key !== undefined).map((node) => [node.key, node]),
  );
  let next = parent.firstChild;
  for (const wanted of [...fresh.childNodes]) {
    let found = wanted.key === undefined ? next : keyed.get(wanted.key);
    if (!found || found.key !== wanted.key || found.nodeName !== wanted.nodeName) {
      parent.insertBefore(wanted, next);
      continue;
    }
    if (found === next) next = next.nextSibling;
    else parent.insertBefore(found, next);
    align(found, wanted);
  }
  while (next) {
    const gone = next;
    next = next.nextSibling;
    gone.remove();
  }
}

function align(old, wanted) {
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== wanted.data) old.data = wanted.data;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (!wanted.hasAttribute(name) && !(name === "open")) old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const name of LISTENERS) if (old[name] !== wanted[name]) old[name] = wanted[name];
  alignChildren(old, wanted);
}

// Invisible characters and those that change the text direction. They are displayed as code points.
export const INVISIBLE = /([\p{Cc}\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\u{e0000}-\u{e007f}])/u;

/** Names a character, such as "U+200B". */
export const codePoint = (character) => `U+${character.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}`;

/** Returns the parts of a text, with a mark in place of each invisible character. */
export function markInvisible(text, invisible = INVISIBLE) {
  const parts = text.split(invisible).filter((part) => part !== "");
  return parts.map((part) =>
    invisible.test(part) ? h("span", { class: "unseen", title: "invisible character" }, codePoint(part)) : part,
  );
}

// The places between the words of a name or an address, at which browsers do not break a line by themselves.
const BETWEEN_WORDS = /(?<=[/_@])(?=[\p{L}\d])|(?<=\p{L}[.:])(?=[\p{L}\d])/u;

/** Returns an element for text from a user, such as a name or a reason, with its text direction isolated. */
export function said(text, props) {
  const words = text.split(BETWEEN_WORDS).map((word, index) => [index > 0 && h("wbr"), markInvisible(word)]);
  return h("bdi", { class: "said", ...props }, words);
}

/** Returns an element like said(), for a place where the text is cut off instead of being wrapped. */
export const saidOnOneLine = (text, props) => h("bdi", { class: "said", ...props }, markInvisible(text));

export const byId = (id) => document.getElementById(id);

/** Returns a table cell. On a narrow screen, where rows become cards, `label` is shown before its content. */
export const cell = (label, ...children) => h("td", { "data-label": label }, children);

/** Returns the last cell of a row, which has its buttons. It is empty if `buttons` is false. */
export const actionsCell = (buttons) => h("td", {}, buttons && h("div", { class: "actions" }, buttons));

/** Returns a table row, which begins with its heading. */
export const tableRow = (props, heading, cells) => h("tr", props, h("th", { scope: "row" }, heading), cells);

/** Fills a list or the body of a table, and hides the element `aroundId` if there are no items. */
export function showItems(id, items, aroundId = `${id}-part`) {
  put(byId(id), items);
  byId(aroundId).hidden = !items.length;
}

/** Fills the page's main table, or shows the text `none` in its place if there are no rows. */
export function showTable(rows, none) {
  showItems("rows", rows, "table");
  byId("none").hidden = rows.length > 0;
  byId("none").textContent = none;
}

export const hint = (...text) => h("p", { class: "hint" }, text);

export const buttonRow = (...buttons) => h("p", { class: "buttons" }, buttons);

/** Returns an input that the browser neither spell-checks nor completes. */
export const exactInput = (name, props) => h("input", { name, spellcheck: "false", autocomplete: "off", ...props });

/** Returns a drop-down list. Each option is a pair of its text and its value. */
export const choice = (name, options) => h("select", { name }, options.map(option));

const option = ([text, value]) => h("option", { value }, text);

/** Returns a list item for each of the contents. */
export const listItems = (contents) => contents.map((content) => h("li", {}, content));

/** Returns the terms and descriptions of a description list. Pairs without a value are left out. */
export const facts = (pairs) =>
  pairs.filter(([, value]) => value).map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]);

/** Returns a bar that is filled to a fraction between 0 and 1. It illustrates a number that is shown next to it. */
export function gauge(fraction, kind = "") {
  const width = `${100 * Math.max(0, Math.min(1, fraction || 0))}%`;
  return gaugeOf({ width }, kind);
}

/** Returns a gauge whose bar has the given `width`, and starts at `x`. */
export const gaugeOf = (bar, kind) =>
  svg("svg", { class: `gauge ${kind}`, "aria-hidden": "true" }, svg("rect", { ...bar, height: "100%", rx: 3 }));

/** Joins text and elements with a separator. */
export const joined = (parts, separator = ", ") => parts.map((part, index) => [index ? separator : "", part]);
