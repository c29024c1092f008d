// Selects several files and folders, and saves or deletes them.

import { hasUrl } from "./blob_names.js";
import { save } from "./blob_transfer.js";
import { button, confirmAction, h, notice } from "./dom.js";
import { attempt } from "./form.js";
import { count, show, some } from "./format.js";
import { all, run, ServerError } from "./server.js";

/**
 * @import { Name } from "./blob_names.js"
 * @typedef {{name: Name, isFolder: boolean, size?: number, time?: number, isDeleted?: boolean}} Entry
 */

/** Browsers drop downloads that begin in quicker succession. */
const SAVE_PAUSE_MS = 150;

/**
 * Deletes files, and folders with all files in them. Stops after the first step with a refusal.
 * @param {Name} bucket
 * @param {Entry[]} entries
 * @param {(deleted: number) => void} onProgress
 * @param {AbortSignal} signal
 */
async function deleteAll(bucket, entries, onProgress, signal) {
  let deleted = 0;
  /** @param {Name[]} names */
  async function remove(names) {
    signal.throwIfAborted();
    const replies = await all(names.map((name) => ["BLOB", "DEL", bucket, name]));
    deleted += replies.filter((reply) => reply === 1).length;
    onProgress(deleted);
    const refusal = replies.find((reply) => reply instanceof ServerError);
    if (refusal) throw refusal;
  }
  await remove(entries.filter((entry) => !entry.isFolder).map((entry) => entry.name));
  for (const folder of entries.filter((entry) => entry.isFolder)) {
    let after = null;
    do {
      /** @type {[[Name][], Name[], Name | null]} */
      const [files, , next] = await run("BLOB", "LIST", bucket, folder.name, ...(after ? ["AFTER", after] : []));
      await remove(files.map(([name]) => name));
      after = next;
    } while (after);
  }
}

/**
 * The checkboxes of one listing, and the bar with the actions for the checked entries.
 * @param {Name} bucket
 * @param {boolean} mayDelete
 * @param {AbortSignal} signal Ends a deletion.
 * @param {() => unknown} onDelete Called after files were deleted.
 */
export function selection(bucket, mayDelete, signal, onDelete) {
  /** @type {Map<HTMLInputElement, Entry>} */
  const boxes = new Map();
  const checked = () => [...boxes].filter(([box]) => box.checked).map(([, entry]) => entry);
  const status = h("span", { role: "status" });
  const every = h("input", { type: "checkbox", "aria-label": "Select all shown", onchange: () => checkAll(every.checked) });
  const saver = button("Save selected", () => attempt(saveChecked));
  const actions = h("div", { class: "buttons" }, saver, mayDelete && button("Delete selected", deleteChecked, "careful"), button("Clear selection", () => checkAll(false), "quiet"));
  const bar = h("div", { class: "selected row", hidden: true }, status, actions);

  function draw() {
    const entries = checked();
    bar.hidden = entries.length === 0;
    saver.hidden = entries.some((entry) => entry.isFolder || !hasUrl(entry.name));
    status.textContent = `${count(entries.length)} selected`;
    every.checked = entries.length > 0 && entries.length === boxes.size;
    every.indeterminate = entries.length > 0 && entries.length < boxes.size;
  }

  /** @param {boolean} isChecked */
  function checkAll(isChecked) {
    for (const box of boxes.keys()) box.checked = isChecked;
    draw();
  }

  async function saveChecked() {
    for (const { name } of checked()) {
      await save(bucket, name);
      await new Promise((resolve) => setTimeout(resolve, SAVE_PAUSE_MS));
    }
  }

  async function deleteChecked() {
    const entries = checked();
    const folders = entries.filter((entry) => entry.isFolder).length;
    const what = [entries.length > folders && some(entries.length - folders, "file"), folders > 0 && some(folders, "folder")].filter(Boolean).join(" and ");
    const names = entries.slice(0, 5).map(({ name }) => show(name)).join(", ") + (entries.length > 5 ? " …" : ".");
    if (!await confirmAction(`Delete ${what}?`, "Delete", `${names} ${folders > 0 ? "A folder is deleted with all files in it. " : ""}Without versioning, this cannot be undone.`)) return;
    let deleted = 0;
    actions.hidden = true;
    const isDone = await attempt(() => deleteAll(bucket, entries, (number) => {
      deleted = number;
      status.textContent = `Deleted ${some(number, "file")}…`;
    }, signal));
    notice(`${isDone ? "Deleted" : "Stopped after deleting"} ${some(deleted, "file")}.`);
    if (!signal.aborted) onDelete();
  }

  return {
    bar,
    every,
    /**
     * Makes the checkbox of an entry.
     * @param {Entry} entry
     */
    box(entry) {
      const box = h("input", { type: "checkbox", "aria-label": `Select ${show(entry.name)}`, onchange: draw });
      boxes.set(box, entry);
      if (every.checked) [every.checked, every.indeterminate] = [false, true];
      return box;
    },
  };
}
