// Saves the value of a key as a file: a string as its bytes, a collection as a line that `larder import` reads.
//
// The value is read in pages, so that a large one does not block the server.

import { h, notice } from "./dom.js";
import { bytesOf, pathOf, show } from "./format.js";
import { all, run, runExact, selected, ServerError } from "./server.js";

/** @typedef {import("./names.js").Bytes} Bytes */

const PAGE = { bytes: 4 << 20, elements: 5000 };

/** @param {Bytes[]} flat */
const pairs = (flat) => Array.from({ length: flat.length / 2 }, (_, index) => [flat[2 * index], flat[2 * index + 1]]);

/**
 * Reads a hash, set or sorted set. Returns an array for each element, which begins with its name.
 * @param {string} command
 * @param {Bytes} key
 */
async function scan(command, key) {
  /** @type {Map<string, Bytes[]>} A scan can return an element twice. */
  const found = new Map();
  let cursor = "0";
  do {
    /** @type {[string, Bytes[]]} */
    const [next, flat] = await runExact(command, key, cursor, "COUNT", PAGE.elements);
    for (const element of command === "SSCAN" ? flat.map((member) => [member]) : pairs(flat)) found.set(pathOf(element[0]), element);
    cursor = next;
  } while (cursor !== "0");
  return [...found.values()];
}

/** @param {Bytes} key */
async function readString(key) {
  /** @type {Uint8Array<ArrayBuffer>[]} */
  const parts = [];
  do {
    const from = parts.length * PAGE.bytes;
    parts.push(bytesOf(await run("GETRANGE", key, from, from + PAGE.bytes - 1)));
  } while (parts.at(-1)?.length === PAGE.bytes);
  return parts;
}

/** @type {Record<string, (key: Bytes) => Promise<unknown>>} */
const READERS = {
  async hash(key) {
    const fields = await scan("HSCAN", key);
    /** @type {number[]} */
    const times = [];
    for (let from = 0; from < fields.length; from += PAGE.elements) {
      const names = fields.slice(from, from + PAGE.elements).map(([name]) => name);
      times.push(...(await run("HPEXPIRETIME", key, "FIELDS", names.length, ...names)));
    }
    return fields.map((field, index) => (times[index] > 0 ? [...field, times[index]] : field));
  },
  set: async (key) => (await scan("SSCAN", key)).flat(),
  zset: async (key) => (await scan("ZSCAN", key)).map(([member, score]) => [member, Number.isFinite(Number(score)) ? Number(score) : score]),
  async list(key) {
    const elements = [];
    for (let from = 0; elements.length === from; from += PAGE.elements) {
      elements.push(...(await run("LRANGE", key, from, from + PAGE.elements - 1)));
    }
    return elements;
  },
  async stream(key) {
    /** @type {[string, Bytes[][]][]} */
    const entries = [];
    for (let from = 0; entries.length === from; from += PAGE.elements) {
      const page = await runExact("XRANGE", key, from === 0 ? "-" : `(${entries[from - 1][0]}`, "+", "COUNT", PAGE.elements);
      for (const [id, flat] of page) entries.push([id, pairs(flat)]);
    }
    /** @type {Record<string, unknown>[]} */
    const groups = await run("XINFO", "GROUPS", key);
    return { entries, groups: groups.map((group) => [group.name, group["last-delivered-id"]]) };
  },
};

/**
 * Whether keys of a type can be downloaded.
 * @param {string} type
 */
export const canDownload = (type) => type === "string" || type in READERS;

/**
 * Reads a key and saves it as a file.
 * @param {Bytes} key
 * @param {string} type
 */
export async function downloadKey(key, type) {
  const db = selected.db;
  const [version, expiry] = await all([["OBJECT", "VERSION", key], ["PEXPIRETIME", key]]);
  if (version === null) throw new ServerError("This key no longer exists.");
  const parts = type === "string" ? await readString(key)
    : [`${JSON.stringify({ db, key, type, value: await READERS[type](key), ...(expiry > 0 && { expires_ms: expiry }) })}\n`];
  if (db !== selected.db) throw new ServerError("The download was canceled, because you selected another database.");
  const [versionAfter] = await all([["OBJECT", "VERSION", key]]);
  if (typeof version === "number" && versionAfter !== version) notice("The key changed during the download, so the file may mix old and new data.", "wrong");
  // With this media type, the file cannot be opened as a document on the console's origin.
  const address = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  h("a", { href: address, download: `${show(key).slice(0, 100) || "key"}${type === "string" ? "" : ".json"}` }).click();
  setTimeout(() => URL.revokeObjectURL(address), 60000);
}
