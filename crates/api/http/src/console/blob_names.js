// Names of blobs, which are bytes and need not be text.

import { bytesOf, fromBytes, pathOf } from "./format.js";
import { selected } from "./server.js";

/** @typedef {string | {base64: string}} Name */

const SLASH = 0x2f;

/** @type {(prefix: Name, text: string) => Name} */
export const joinName = (prefix, text) => fromBytes(Uint8Array.from([...bytesOf(prefix), ...bytesOf(text)]));

/** @type {(name: Name, prefix: Name) => Name} */
export const withoutPrefix = (name, prefix) => fromBytes(bytesOf(name).slice(bytesOf(prefix).length));

/**
 * The folders that lead to a prefix: `a/` and `a/b/` for `a/b/`.
 * @type {(prefix: Name) => Name[]}
 */
export function foldersOf(prefix) {
  const bytes = bytesOf(prefix);
  return [...bytes.keys()].filter((at) => bytes[at] === SLASH).map((at) => fromBytes(bytes.slice(0, at + 1)));
}

/**
 * Whether a URL can name the blob. A browser resolves `.` and `..` as it does for directories.
 * @type {(name: Name) => boolean}
 */
export const hasUrl = (name) => name !== "." && name !== "..";

/**
 * All databases have the same blobs, but a user may be limited to the selected one.
 * @type {(bucket: Name, name: Name, version?: string) => string}
 */
export function urlOf(bucket, name, version) {
  const query = [selected.db !== 0 && `db=${selected.db}`, version && `version-id=${version}`].filter(Boolean).join("&");
  return `/v1/blobs/${pathOf(bucket)}/${pathOf(name)}${query && `?${query}`}`;
}
