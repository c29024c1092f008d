// Shows and edits a JSON document, and describes a Bloom filter.
//
// The server indents the document. It never passes through `JSON.parse`, which would round large numbers.

import { button, fill, h, notice } from "./dom.js";
import { actionButton } from "./form.js";
import { count, size } from "./format.js";
import { jsonTree } from "./json_tree.js";
import { JSON_BYTES_MAX, setLongText } from "./longtext.js";
import { may, run, ServerError } from "./server.js";

/** @typedef {{key: import("./names.js").Bytes, version: number, again: () => unknown}} Shown */

/**
 * @param {HTMLElement} element
 * @param {Shown} shown
 */
export async function jsonDocument(element, { key, version, again }) {
  const [bytes, [mayEdit]] = await Promise.all([run("JSON.DEBUG", "MEMORY", key), may([["JSON.SET", key, "$", "0"]])]);
  if (bytes > JSON_BYTES_MAX) {
    fill(element, h("p", {}, `This document has ${size(bytes)}, which is too large to show. JSON.GET with a path returns a part of it.`));
    return;
  }
  const text = await run("JSON.GET", key, "INDENT", "  ", "NEWLINE", "\n", "SPACE", " ") ?? "";
  const tabs = h("div", { class: "tabs", role: "group", "aria-label": "Show as" });
  const view = h("div");
  const tree = jsonTree(text);
  draw("Tree");
  fill(element, h("div", { class: "row" }, tabs, h("p", {}, `${size(bytes)} of JSON`), mayEdit && button("Edit", edit)), view);

  /** @param {string} form */
  function draw(form) {
    fill(tabs, ["Tree", "Text"].map((name) => h("button", { type: "button", "aria-pressed": String(name === form), onclick: () => draw(name) }, name)));
    const plain = h("pre", { tabindex: 0, "aria-label": "Value" });
    if (form === "Text") setLongText(plain, text);
    fill(view, form === "Text" ? plain : tree);
  }

  function edit() {
    const input = h("textarea", { rows: Math.min(24, text.split("\n").length + 3), spellcheck: "false", "aria-label": "New value", value: text });
    fill(element, input, h("div", { class: "buttons" }, actionButton("Save", () => save(input.value), "main"), button("Cancel", again, "quiet")));
    input.focus();
  }

  /** @param {string} edited */
  async function save(edited) {
    if (edited !== text) {
      if (await run("JSON.SET", key, "$", edited, "IFVER", version) === null) throw Object.assign(new ServerError("changed"), { code: "CHANGED" });
      notice("Saved.");
    }
    again();
  }
}

/**
 * @param {HTMLElement} element
 * @param {Shown} shown
 */
export async function bloomFilter(element, { key }) {
  const { "Number of items inserted": items, Capacity: capacity } = await run("BF.INFO", key);
  fill(element, h("p", {}, `This Bloom filter has ${count(items)} of ${count(capacity)} items. A filter cannot list them.`));
}
