// Shows megabytes of text without freezing the page.

import { fill, h, setText } from "./dom.js";

/** The largest value that is shown as formatted JSON. */
export const JSON_BYTES_MAX = 5 << 20;
const BLOCK_CHARACTERS = 16384;

/**
 * Replaces the contents of an element with text. Long text is divided at line endings into blocks, and the browser lays out
 * only the visible ones. All of the text can still be selected and searched.
 * @param {HTMLElement} element
 * @param {string} text
 */
export function setLongText(element, text) {
  if (text.length <= BLOCK_CHARACTERS) {
    setText(element, text);
    return;
  }
  const blocks = [];
  for (let from = 0; from < text.length;) {
    const end = text.indexOf("\n", from + BLOCK_CHARACTERS) + 1 || text.length;
    blocks.push(h("span", { class: "block" }, text.slice(from, end)));
    from = end;
  }
  fill(element, blocks);
}
