// Deletes the keys that match a pattern. A preview finds them first, and only the keys of the preview are deleted.

import { fill, h, notice, setText } from "./dom.js";
import { labeled, showForm, textInput } from "./form.js";
import { count, pathOf, show, some, typeName } from "./format.js";
import { editableName, parseName } from "./names.js";
import { all, run, selected, ServerError } from "./server.js";

/** @typedef {import("./names.js").Bytes} Bytes */

/** Keys that the server examines for one request. */
const SCAN_COUNT = 20000;
/** The preview stops after this many keys, because the browser keeps their names. */
const KEYS_MAX = 1000000;
const KEYS_SHOWN = 100;
const KEYS_PER_REQUEST = 2000;

/**
 * Scans the database for matching keys.
 * @param {unknown[]} options Options of SCAN.
 * @param {AbortSignal} signal
 * @param {(found: number) => void} progress
 */
async function findKeys(options, signal, progress) {
  /** @type {Map<string, Bytes>} SCAN can return a key twice. */
  const found = new Map();
  let cursor = "0";
  do {
    const [next, names] = await run("SCAN", cursor, "COUNT", SCAN_COUNT, ...options);
    signal.throwIfAborted();
    for (const name of names) found.set(pathOf(name), name);
    cursor = next;
    progress(found.size);
  } while (cursor !== "0" && found.size < KEYS_MAX);
  return { keys: [...found.values()], isComplete: cursor === "0" };
}

/**
 * Deletes keys until the signal aborts, and reports how many. Each key has its own command, so that a refusal affects no
 * other key.
 * @param {Bytes[]} keys
 * @param {AbortSignal} signal
 * @param {(deleted: number) => void} progress
 */
async function deleteKeys(keys, signal, progress) {
  let [deleted, refused, reason] = [0, 0, ""];
  try {
    for (let from = 0; from < keys.length && !signal.aborted; from += KEYS_PER_REQUEST) {
      for (const reply of await all(keys.slice(from, from + KEYS_PER_REQUEST).map((key) => ["DEL", key]))) {
        if (reply instanceof ServerError) [refused, reason] = [refused + 1, reply.message];
        else deleted += reply;
      }
      progress(deleted);
    }
  } finally {
    const refusals = refused > 0 ? ` The server refused to delete ${some(refused, "key")}: ${reason}` : "";
    notice(`Deleted ${some(deleted, "key")}.${refusals}`, refused > 0 ? "wrong" : "");
  }
}

/**
 * Shows the dialog.
 * @param {Bytes} suggested The initial pattern.
 * @param {string} type Only keys of this type, unless it is "".
 * @param {() => void} changed Called after keys were deleted.
 */
export async function deleteMatching(suggested, type, changed) {
  const pattern = textInput({ required: true, value: editableName(suggested), oninput: () => setPreview([]) });
  const state = h("p", { role: "status" });
  const names = h("ul", { class: "preview data", "aria-label": "Matching keys", tabindex: 0 });
  // A double click on Preview must not delete the keys.
  const accept = h("button", { type: "submit", onclick: (/** @type {MouseEvent} */ event) => event.detail > 1 && event.preventDefault() });
  /** @type {Bytes[]} */
  let previewed = [];

  /** @param {Bytes[]} keys */
  function setPreview(keys, text = "Nothing is deleted until you have seen the preview.") {
    previewed = keys;
    setText(state, text);
    names.hidden = keys.length === 0;
    fill(names, keys.slice(0, KEYS_SHOWN).map(show).sort().map((name) => h("li", {}, name)),
      keys.length > KEYS_SHOWN && h("li", { class: "soft" }, `and ${count(keys.length - KEYS_SHOWN)} more`));
    setText(accept, keys.length > 0 ? `Delete ${some(keys.length, "key")}` : "Preview");
    accept.className = keys.length > 0 ? "danger" : "main";
  }

  /** @param {AbortSignal} signal */
  async function preview(signal) {
    const options = ["MATCH", parseName(pattern.value), ...(type ? ["TYPE", type] : [])];
    const { keys, isComplete } = await findKeys(options, signal, (found) => setText(state, `Scanning: ${some(found, "key")} so far…`));
    const rest = isComplete ? "" : " More keys may match; repeat this to delete them.";
    setPreview(keys, keys.length === 0 ? "No keys match." : `Found ${some(keys.length, "key")}. Deleting cannot be undone.${rest}`);
  }

  /** @param {AbortSignal} signal */
  async function submit(signal) {
    const isPreview = previewed.length === 0;
    pattern.disabled = true;
    try {
      if (isPreview) await preview(signal);
      else await deleteKeys(previewed, signal, (deleted) => setText(state, `Deleted ${count(deleted)} of ${count(previewed.length)}…`)).finally(changed);
    } finally {
      pattern.disabled = false;
      // A second Enter must not delete the keys.
      if (isPreview) names.focus();
    }
    return !isPreview;
  }

  setPreview([]);
  const note = `Must match the whole name. Applies to ${type ? `keys of the type ${typeName(type)}` : "all types, including queues,"} in database ${selected.db}.`;
  await showForm({ title: "Delete keys", action: accept, body: [labeled("Pattern", pattern, note), state, names], submit });
}
