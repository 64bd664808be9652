// Keys and values as text that cannot be mistaken for other bytes.

import { html } from "./dom.js";

// Control and formatting characters are invisible, or can reverse the text around them.
const INVISIBLE = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}])/u;
const NOT_PRINTABLE_ASCII = /([^ -~])/;

/**
 * Return the nodes that show a key or a value, with escapes such as `\x00` highlighted.
 *
 * @param text The content if it is UTF-8.
 * @param base64 The content otherwise.
 * @param lengthMax The number of characters to show. Longer content ends with a note.
 * @param multiline Show line feeds and tabs as they are.
 */
export function showBytes({ text, base64 }, lengthMax, { multiline = false } = {}) {
  const content = base64 ? atob(base64) : text;
  // `split` puts the matched characters at the odd positions.
  const parts = content.slice(0, lengthMax).split(base64 ? NOT_PRINTABLE_ASCII : INVISIBLE);
  const nodes = parts.map((part, index) => {
    if (index % 2 === 0 || (multiline && !base64 && "\n\t".includes(part))) return part;
    const code = part.codePointAt(0);
    const hex = code.toString(16).padStart(2, "0");
    return html("span", { class: "escape" }, base64 || code < 0x80 ? `\\x${hex}` : `\\u{${hex}}`);
  });
  return [nodes, content.length > lengthMax && html("span", { class: "muted" }, " … (truncated)")];
}
