// Shows the versions of a blob, and saves or restores one.

import { hasUrl, urlOf } from "./blob_names.js";
import { save } from "./blob_transfer.js";
import { h, notice } from "./dom.js";
import { actionButton, tableOf } from "./form.js";
import { moment, pathOf, show, size } from "./format.js";
import { PAGE, pagedList } from "./paging.js";
import { may, request, run } from "./server.js";

/**
 * @import { Name } from "./blob_names.js"
 * @typedef {[Name, number, string, number, string, number, number]} Version Name, size, ETag, time, ID, whether it is the
 *   latest, and whether it is a delete marker.
 * @typedef {[Version[], Name[], Name | null, string | null]} VersionPage Versions, folders, and the cursor.
 */

/**
 * The steps that read the versions of one name, for `pagedList`.
 * @param {Name} bucket
 * @param {Name} file
 */
function versionsOf(bucket, file) {
  /** @type {unknown[]} */
  let cursor = [];
  return async () => {
    /** @type {VersionPage} */
    const [versions, , next, id] = await run("BLOB", "VERSIONS", bucket, file, "COUNT", PAGE + 1, ...cursor);
    cursor = ["AFTER", next, "VERSION", id];
    // The other names with this prefix come after it.
    const items = versions.filter(([name]) => pathOf(name) === pathOf(file));
    return { items, isLast: next === null || items.length < versions.length };
  };
}

/**
 * @param {Name} bucket
 * @param {Name} file
 * @param {AbortSignal} signal
 * @param {() => unknown} onRestore
 */
export async function history(bucket, file, signal, onRestore) {
  const [mayPut] = await may([["BLOB", "PUT", bucket, file, ""]]);

  /** @param {string} id */
  async function restore(id) {
    await request(urlOf(bucket, file, id), { method: "PUT", headers: { "larder-copy-from": `${pathOf(bucket)}/${pathOf(file)}` } });
    notice(`Restored ${show(file)}.`);
    await onRestore();
  }

  /** @type {(version: Version) => HTMLElement} */
  const row = ([, bytes, , time, id, isLatest, isMarker]) => h("tr", {},
    h("th", { scope: "row", class: "word data" }, id, isLatest ? [" ", h("span", { class: "tag" }, "latest")] : null),
    h("td", { class: "number" }, isMarker ? "deleted" : size(bytes)), h("td", { class: "number" }, moment(time)),
    h("td", { class: "tools" }, !isMarker && hasUrl(file) && [
      actionButton("Save version", () => save(bucket, file, id), "quiet"), mayPut && !isLatest && actionButton("Restore", () => restore(id), "quiet"),
    ]));
  const body = h("tbody");
  const list = pagedList(tableOf("Versions", ["Version", "Size#", "Stored#", ""], body), body, {
    read: versionsOf(bucket, file),
    rows: (versions) => versions.map(row),
    none: h("p", { class: "soft" }, "This name has no versions."),
  }, signal);
  await list.ready;
  return h("section", { class: "content", "aria-label": "History" }, h("h3", {}, "History"), list.element);
}
