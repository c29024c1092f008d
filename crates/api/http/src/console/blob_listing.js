// Reads the entries of a folder, or searches the names below it, one step at a time.

import { withoutPrefix } from "./blob_names.js";
import { bytesOf, show, some } from "./format.js";
import { PAGE } from "./paging.js";
import { run } from "./server.js";

/**
 * @import { Name } from "./blob_names.js"
 * @import { Entry } from "./blob_selection.js"
 * @typedef {[[Name, number, string, number, string?, number?, number?][], Name[], Name | null]} Page Files or versions, folders,
 *   and the cursor.
 */

/**
 * Compares as the server does, so that folders and files stay in order from page to page.
 * @type {(one: Entry, other: Entry) => number}
 */
function byBytes(one, other) {
  const [first, second] = [bytesOf(one.name), bytesOf(other.name)];
  const at = first.findIndex((byte, index) => byte !== second[index]);
  return at < 0 ? first.length - second.length : first[at] - (second[at] ?? -1);
}

/**
 * The steps of a listing, for `pagedList`.
 * @param {Name} bucket
 * @param {Name} prefix
 * @param {string} text If not empty, finds the files in all subfolders whose names contain it, in any case.
 * @param {boolean} hasDeleted Whether it includes the names whose latest version is a delete marker.
 */
export function listing(bucket, prefix, text, hasDeleted) {
  /** @type {Name | null} */
  let after = null;
  let examined = 0;
  const wanted = text.toLowerCase();
  return {
    async read() {
      /** @type {Page} */
      const [versions, folders, next] = await run("BLOB", hasDeleted ? "VERSIONS" : "LIST", bucket, prefix, ...(text ? [] : ["DELIMITER", "/", "COUNT", PAGE + 1]), ...(after ? ["AFTER", after] : []));
      const files = versions.filter(([, , , , , isLatest]) => isLatest !== 0);
      [after, examined] = [next, examined + files.length];
      const found = files.filter(([name]) => !text || show(withoutPrefix(name, prefix)).toLowerCase().includes(wanted));
      /** @type {Entry[]} */
      const items = [...folders.map((name) => ({ name, isFolder: true })), ...found.map(([name, size, , time, , , isMarker]) => ({ name, isFolder: false, size, time, isDeleted: isMarker === 1 }))];
      // A folder that fits on one page has its subfolders first.
      return { items: next === null && examined === files.length && items.length <= PAGE ? items : items.sort(byBytes), isLast: next === null };
    },
    progress: () => `Searched ${some(examined, "name")} so far.`,
  };
}
