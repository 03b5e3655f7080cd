// Builds and updates elements. A string always becomes a text node, never markup.

/**
 * Control and format characters, which can hide or reorder text. Tabs and line ends are kept, and so is a joiner after
 * a character outside ASCII, where it is part of a word or an emoji.
 */
const INVISIBLE = /(?![\t\n]|\r\n|(?<=[^\p{ASCII}\p{Cf}])(?:\u200c|\u200d))[\p{Cc}\p{Cf}]/gu;

/** @typedef {Record<string, string | number | boolean | undefined>} Attributes */

/**
 * @param {Child} child
 * @returns {Node[]}
 */
function nodes(child) {
  if (Array.isArray(child)) return child.flatMap(nodes);
  if (!child) return [];
  if (typeof child !== "string") return [child];
  return [new Text(child.replace(INVISIBLE, (c) => `\\u{${c.codePointAt(0)?.toString(16)}}`))];
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes
 * @param {Child} children
 */
function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value !== undefined) element.setAttribute(name, String(value));
  }
  fill(element, children);
  return element;
}

/**
 * Creates an HTML element.
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function h(tag, attributes = {}, ...children) {
  return build(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element.
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
export function svg(tag, attributes, ...children) {
  return build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/**
 * An element of index.html.
 * @param {string} id
 */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no #${id}`);
  return element;
}

/**
 * Replaces the content of an element.
 * @param {Element} parent
 * @param {Child} children
 */
export function fill(parent, children) {
  parent.replaceChildren(...nodes(children));
}

/**
 * Whether two nodes are the same button, even if one is running its action.
 * @param {Node} a
 * @param {Node} b
 */
function isSameButton(a, b) {
  if (!(a instanceof HTMLButtonElement && b instanceof HTMLButtonElement)) return false;
  return a.textContent === b.textContent && a.value === b.value;
}

/**
 * Replaces only the nodes that differ, so that focus, text selection and open sections survive a poll.
 * The `value` of a button in a list must identify its target, so that neither a handler nor the focus
 * passes to another target.
 * @param {Node} parent
 * @param {Child} children
 */
export function patch(parent, children) {
  const [before, after] = [[...parent.childNodes], nodes(children)];
  for (const extra of before.slice(after.length)) extra.remove();
  after.forEach((next, index) => {
    const old = before.at(index);
    if (old instanceof HTMLDetailsElement && next instanceof HTMLDetailsElement) next.open = old.open;
    if (!old) {
      parent.appendChild(next);
    } else if (old.isEqualNode(next) || isSameButton(old, next)) {
      return;
    } else if (old.nodeName !== "BUTTON" && old.cloneNode().isEqualNode(next.cloneNode())) {
      patch(old, [...next.childNodes]);
    } else {
      const focused = document.activeElement;
      old.replaceWith(next);
      if (old !== focused || !(next instanceof HTMLElement)) return;
      if (focused.getAttribute("value") === next.getAttribute("value")) next.focus();
    }
  });
}
