// Searches within a collection. The server matches the names in a hash, set or sorted set. It has no such command for a list
// or a stream, so their elements are read in pages and matched here.

import { matcher } from "./names.js";
import { runExact } from "./server.js";

/** @typedef {import("./names.js").Bytes} Bytes */
/** @typedef {string | number | null} Position Where a page begins; null for the first page, and after the last. */
/** @typedef {{cells: Bytes[], searched?: Bytes[]}} Row */
/**
 * @typedef {object} Type A row of `TYPES` in value.js.
 * @property {string} [scan] The command that takes MATCH.
 * @property {(key: Bytes, at: Position, count: number) => unknown[]} page
 * @property {(key: Bytes, reply: any, at: Position | undefined, count: number) => {rows: Row[], next: Position}} rows
 * @property {Type["rows"]} [scanRows] Replaces `rows` for a reply of `scan`.
 */

/** Elements that one request examines. */
const PAGE_ELEMENTS = 1000;
/** A search pauses after this time, or with this many rows, until the user asks for more. */
const PAUSE = { milliseconds: 1500, rows: 100 };

/**
 * Returns the next rows that match a pattern, and where to continue.
 * @param {Type} type
 * @param {Bytes} key
 * @param {Bytes} pattern
 * @param {Position} at
 * @param {AbortSignal} signal
 */
export async function searchElements(type, key, pattern, at, signal) {
  const [begun, matches] = [performance.now(), matcher(pattern)];
  /** @type {Row[]} */
  const rows = [];
  do {
    const command = type.scan ? [type.scan, key, at ?? "0", "MATCH", pattern, "COUNT", PAGE_ELEMENTS] : type.page(key, at, PAGE_ELEMENTS);
    const page = (type.scanRows ?? type.rows)(key, await runExact(...command), at ?? undefined, PAGE_ELEMENTS);
    rows.push(...page.rows.filter((row) => type.scan || row.searched?.some(matches)));
    at = page.next;
  } while (at !== null && rows.length < PAUSE.rows && performance.now() - begun < PAUSE.milliseconds && !signal.aborted);
  return { rows, next: at };
}
