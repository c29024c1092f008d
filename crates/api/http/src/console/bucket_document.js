// Reads, stores and edits a JSON document that configures a bucket. The server validates it.

import { confirmAction, fill, h, notice } from "./dom.js";
import { labeled, messageOf, showForm } from "./form.js";
import { show } from "./format.js";
import { may, run, ServerError } from "./server.js";
import { indentJson, JSON_TOKEN } from "./text.js";

/**
 * @typedef {object} Stored A document, as it was when the section was drawn.
 * @property {string | null} text Null if the bucket has none.
 * @property {boolean} maySet
 * @property {boolean} mayDelete
 * @property {(text: string | null) => Promise<void>} store Replaces or deletes it, and draws the section again.
 * @property {(question: string, consequence: string) => Promise<void>} remove Deletes it if the user agrees.
 */

/**
 * A value that is one item or an array of items, as an array.
 * @template Item
 * @param {Item | Item[] | undefined} value
 * @returns {Item[]}
 */
export const itemsOf = (value) => (Array.isArray(value) ? value : value ? [value] : []);

/**
 * A section that shows a document, or why the user cannot read it.
 * @param {import("./names.js").Bytes} bucket
 * @param {"POLICY" | "LIFECYCLE"} kind
 * @param {string} title
 * @param {(stored: Stored) => {buttons: unknown, body: unknown}} describe
 */
export async function documentSection(bucket, kind, title, describe) {
  const element = h("section", { class: "content", "aria-label": title });
  const [maySet, mayDelete] = await may([["BLOB", "SETCONFIG", bucket, kind, "{}"], ["BLOB", "DELCONFIG", bucket, kind]]);
  /** @type {() => Promise<string | null>} */
  const read = () => run("BLOB", "GETCONFIG", bucket, kind);

  /** @type {(shown: string | null, text: string | null) => Promise<void>} */
  async function replace(shown, text) {
    // SETCONFIG has no condition. This check finds any change since the section was drawn, but is not atomic.
    if (await read() !== shown) {
      await draw();
      throw new ServerError("Nothing was changed: another client modified this configuration first. The page now shows the new one.");
    }
    await (text === null ? run("BLOB", "DELCONFIG", bucket, kind) : run("BLOB", "SETCONFIG", bucket, kind, text));
    notice(`Updated the ${title.toLowerCase()} of ${show(bucket)}.`);
    await draw();
  }

  async function draw() {
    try {
      const text = await read();
      const { buttons, body } = describe({
        text, maySet, mayDelete,
        store: (next) => replace(text, next),
        remove: async (question, consequence) => { if (await confirmAction(question, "Delete", consequence)) await replace(text, null); },
      });
      fill(element, h("div", { class: "row" }, h("h2", {}, title), h("div", { class: "buttons" }, buttons)), body);
    } catch (error) {
      fill(element, h("h2", {}, title), h("p", { class: "wrong" }, messageOf(error)));
    }
  }

  await draw();
  return element;
}

/**
 * Edits a document as text.
 * @param {Stored} stored
 * @param {string} title
 * @param {Record<string, object>} examples Documents to start from if there is none, by their labels.
 */
export function editJson(stored, title, examples) {
  const input = h("textarea", { class: "document", rows: 16, required: true, spellcheck: "false", value: stored.text && (indentJson(stored.text) ?? stored.text) });
  input.setSelectionRange(0, 0);
  const choice = h("select", { onchange: () => { input.value = JSON.stringify(examples[choice.value], null, 2) ?? ""; } },
    h("option", { value: "" }, "An empty document"), Object.keys(examples).map((label) => h("option", {}, label)));
  async function submit() {
    // Indentation would count towards the limit on the size. Invalid text is sent as typed, so that the error names its line.
    await stored.store(indentJson(input.value) === undefined ? input.value : (input.value.match(JSON_TOKEN) ?? []).join(""));
  }
  const hasChoice = stored.text === null && Object.keys(examples).length > 0;
  return showForm({ title, action: "Save", body: [hasChoice && labeled("Start from", choice), labeled("JSON", input, "The format is that of aws s3api.")], submit });
}
