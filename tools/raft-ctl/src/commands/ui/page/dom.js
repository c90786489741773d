// Builds elements. A string always becomes a text node, never markup.

/** @typedef {Node | string | null | undefined | false} Child */
/** @typedef {Record<string, string | number>} Attributes */

/** Characters that are invisible or reorder their neighbours, except new lines and tabs. */
const HIDDEN = /(?![\n\t])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** @param {string} text */
export function visible(text) {
  return text.replace(HIDDEN, (letter) => `\\u{${letter.codePointAt(0)?.toString(16)}}`);
}

/** @param {Child[]} children */
function nodes(children) {
  return children.flatMap((child) => {
    if (!child) return [];
    return [typeof child === "string" ? new Text(visible(child)) : child];
  });
}

/** @param {Element} element @param {Attributes} attributes @param {Child[]} children */
function complete(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, `${value}`);
  element.append(...nodes(children));
  return element;
}

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export function html(tag, attributes = {}, ...children) {
  return complete(document.createElement(tag), attributes, children);
}

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export function svg(tag, attributes = {}, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  return complete(element, attributes, children);
}

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`the page has no #${id}`);
  return element;
}

/** @param {string} id */
export function field(id) {
  return /** @type {HTMLInputElement | HTMLSelectElement} */ (byId(id));
}

/**
 * Sets the children of an element. Unchanged ones stay, with their selection and focus. The given
 * ones may be taken apart.
 * @param {string} id @param {Child[]} children
 */
export function fill(id, ...children) {
  update(byId(id), nodes(children));
}

/** @param {Node} parent @param {Node[]} fresh */
function update(parent, fresh) {
  fresh.forEach((child, place) => {
    const old = parent.childNodes[place];
    if (!old) parent.appendChild(child);
    else if (old.cloneNode().isEqualNode(child.cloneNode())) update(old, [...child.childNodes]);
    else old.replaceWith(child);
  });
  while (parent.childNodes.length > fresh.length) parent.lastChild?.remove();
}

/** An entry of a `dl`. @param {string} name @param {Child[]} value */
export function fact(name, ...value) {
  return html("div", {}, html("dt", {}, name), html("dd", {}, ...value));
}

/** @param {"warn" | "bad"} kind @param {string} title @param {string} text */
export function notice(kind, title, text) {
  return html("p", { class: `notice ${kind}` }, html("strong", {}, title), ` ${text}`);
}
