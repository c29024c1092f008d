// Shows JSON as a tree whose objects and arrays can be collapsed.
//
// The tree is built from the tokens of the text, so numbers, escapes and the order of members appear as stored. The children
// of a node are found when it is first opened, and shown a page at a time.

import { button, fill, h } from "./dom.js";
import { count, show, some } from "./format.js";
import { JSON_TOKEN } from "./text.js";

/**
 * @typedef {object} JsonNode
 * @property {string} label The name of a member, with its quotes, or the index of an element.
 * @property {string} token The first token of its value.
 * @property {number} end The position after that token.
 * @property {number} size The number of its children.
 */

/** Children of a node, and characters of a string, that are shown at first. */
const PAGE = { children: 100, characters: 300 };
/** The root's children are open at first if the root and they each have at most this many children. */
const OPEN_MAX = 20;

/** @param {string} token */
const opens = (token) => token === "{" || token === "[";

/**
 * Finds the values from a position to the end of the enclosing object or array.
 * @param {string} text Valid JSON.
 * @param {number} from
 */
function childrenOf(text, from) {
  const tokens = new RegExp(JSON_TOKEN);
  tokens.lastIndex = from;
  /** @type {JsonNode[]} */
  const nodes = [];
  let name = "";
  let depth = 0;
  for (let match = tokens.exec(text); match && depth >= 0; match = tokens.exec(text)) {
    const [token] = match;
    if (token === "}" || token === "]") {
      depth -= 1;
    } else if (depth > 0) {
      if (depth === 1 && token === ",") nodes[nodes.length - 1].size += 1;
    } else if (token === ":") {
      // The previous token was the name of a member, not a value.
      name = nodes.pop()?.token ?? "";
    } else if (token !== ",") {
      nodes.push({ label: name || String(nodes.length), token, end: tokens.lastIndex, size: opens(token) ? 1 : 0 });
      name = "";
    }
    if (opens(token)) depth += 1;
  }
  return nodes;
}

/** @param {string} token */
function scalar(token) {
  const element = h("span", { class: token[0] === '"' ? "string" : "literal" });
  if (token.length <= PAGE.characters) return fill(element, show(token));
  return fill(element, `${show(token.slice(0, PAGE.characters))}… `, button("Show all", () => fill(element, show(token)), "quiet"));
}

/**
 * @param {string} text
 * @param {JsonNode} node
 * @param {number} openLevels How many levels are open at first, counting this one.
 * @returns {HTMLElement}
 */
function nodeElement(text, node, openLevels) {
  const label = node.label && [h("span", { class: "member" }, show(node.label.replace(/^"(.+)"$/s, "$1"))), ": "];
  if (!opens(node.token)) return h("div", { class: "leaf" }, label, scalar(node.token));
  const summary = node.token === "{" ? `{${some(node.size, "member")}}` : `[${some(node.size, "element")}]`;
  const body = h("div");
  const element = h("details", { open: openLevels > 0, ontoggle: () => body.hasChildNodes() || showPage(childrenOf(text, node.end), 0) },
    h("summary", {}, label, h("span", { class: "soft" }, summary)), body);

  /** @type {(children: JsonNode[], from: number) => void} */
  function showPage(children, from) {
    const end = from + PAGE.children;
    const isOpen = (/** @type {JsonNode} */ child) => Math.max(node.size, child.size) <= OPEN_MAX;
    body.append(...children.slice(from, end).map((child) => nodeElement(text, child, isOpen(child) ? openLevels - 1 : 0)));
    if (end >= children.length) return;
    const more = button(`Show more (${count(children.length - end)} left)`, () => {
      more.remove();
      showPage(children, end);
    }, "quiet");
    body.append(more);
  }

  if (openLevels > 0) showPage(childrenOf(text, node.end), 0);
  return element;
}

/** @param {string} text Valid JSON. */
export function jsonTree(text) {
  const roots = childrenOf(text, 0).map((root) => nodeElement(text, { ...root, label: "" }, 2));
  return h("div", { class: "json-tree data", role: "group", "aria-label": "JSON tree" }, roots);
}
