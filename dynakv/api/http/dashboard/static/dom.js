// Functions that build and update elements.
//
// Keys, values, node IDs and error messages are untrusted text. They reach the page only as text
// nodes and attribute values. No module of the dashboard parses a string as HTML.

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

/** Return the element with this ID. */
export const byId = (id) => document.getElementById(id);

/** Create an HTML element. Strings become text nodes. `null` and `false` are left out. */
export function html(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Create an SVG element, with the same arguments as `html`. */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG_NAMESPACE, tag), attributes, children);
}

/**
 * Give `parent` these children, and change only the nodes that differ.
 *
 * The page is updated every second. Nodes that stay in place keep the keyboard focus, the text
 * selection and their animations. Event listeners are not copied, so they belong on `parent`.
 */
export function render(parent, ...children) {
  const wanted = toNodes(children);
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
  wanted.forEach((node, index) => {
    const current = parent.childNodes[index];
    if (!current) parent.append(node);
    else if (current.nodeName !== node.nodeName) current.replaceWith(node);
    else if (!current.isEqualNode(node)) update(current, node);
  });
}

/** Create a label with a status color. `tone` is "good", "warn", "bad", "busy" or "plain". */
export const badge = (tone, text) => html("span", { class: `badge ${tone}` }, text);

/** Create a horizontal bar that is filled to `share`, from 0 to 1. Text must give the value too. */
export function bar(share, className = "") {
  const width = `width: ${(100 * Math.min(share, 1)).toFixed(1)}%`;
  return html("span", { class: `bar ${className}` }, html("span", { style: width }));
}

/** Create the text that stands in for an empty list. */
export function placeholder(title, explanation) {
  return html("p", { class: "placeholder" }, html("strong", {}, title), explanation);
}

/** Set the options of a `<select>` from `[value, label]` pairs, and keep its choice if possible. */
export function setOptions(select, options) {
  const chosen = select.value || "default";
  render(select, options.map(([value, label]) => html("option", { value }, label)));
  select.value = options.some(([value]) => value === chosen) ? chosen : options[0]?.[0];
}

const isPresent = (value) => value !== null && value !== undefined && value !== false;

function toNodes(children) {
  return children
    .flat(Infinity)
    .filter(isPresent)
    .map((child) => (child instanceof Node ? child : document.createTextNode(child)));
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (isPresent(value)) setAttribute(element, name, value);
  }
  element.append(...toNodes(children));
  return element;
}

function setAttribute(element, name, value) {
  // The content security policy forbids the style attribute, but not the style property.
  if (name === "style") element.style.cssText = value;
  else element.setAttribute(name, value);
}

function update(current, wanted) {
  if (current.nodeType === Node.TEXT_NODE) {
    current.data = wanted.data;
    return;
  }
  for (const name of current.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (current.getAttribute(name) !== value) setAttribute(current, name, value);
  }
  render(current, ...wanted.childNodes);
}
