// Searches for keys incrementally with SCAN, and groups them by prefix. A search can also ask an index.
//
// The keys of a page are a fair sample, because SCAN walks in the order of hashes. Estimates are therefore accurate long
// before the scan ends.

import { shareBar } from "./chart.js";
import { about, pathOf, size } from "./format.js";
import { prefixPattern } from "./names.js";
import { all, ServerError, run } from "./server.js";

/** Keys that the server looks at for one request: few if all of them are returned, many if it picks a few. */
const SCAN_COUNT = { all: 1000, some: 20000 };
/** Matches that one request gets from an index. */
const MATCH_COUNT = 1000;
/** A search stops after this time, or with this many keys, until somebody asks for more. */
const PAUSE = { milliseconds: 1500, names: 2000 };
const SEPARATORS = [":", "/", ".", "-", "_"];

/** The largest keys of a sample are too rare to stand for others, so an estimate multiplies only a part of their size. */
const OUTLIERS = 10;

/** A search that has not begun. `place` is the beginning of names. A `pattern` replaces it, and its keys are not grouped. */
export function search(place, type = "", pattern = null) {
  return { place, type, pattern, index: null, query: "", cursor: "0", total: 0, seen: 0, ended: false, keys: new Map() };
}

/** A search for the keys that match a query of FT.SEARCH. They are not grouped, and `total` counts only them. */
export const indexSearch = (index, query) => ({ ...search("", "", "*"), index, query });

/** Adds the next matches of an index. */
async function continueIndexSearch(found, signal) {
  const [reply] = await all([["FT.SEARCH", found.index, found.query || "*", "NOCONTENT", "LIMIT", found.seen, MATCH_COUNT]], signal);
  if (reply instanceof ServerError) throw reply;
  await addKeySizes(found, reply.results.map(({ id }) => id), signal);
  found.total = reply.total_results;
  found.seen += reply.results.length;
  found.ended = reply.results.length < MATCH_COUNT || found.seen >= found.total;
  return found;
}

/** The pattern for the keys of a search. */
export const patternOf = (found) => found.pattern ?? prefixPattern(found.place);

/** Goes on with a search. Calls `progress` after each request. */
export async function continueSearch(found, { pages = Infinity, progress = () => {}, signal } = {}) {
  if (found.index !== null) return continueIndexSearch(found, signal);
  const { type } = found;
  const begun = performance.now();
  const [from, pattern] = [found.keys.size, patternOf(found)];
  const options = [...(pattern === "*" ? [] : ["MATCH", pattern]), ...(type ? ["TYPE", type] : [])];
  let count = SCAN_COUNT.all;
  for (let page = 0; page < pages && !found.ended && !signal?.aborted; page += 1) {
    const [total, reply] = await all([["DBSIZE"], ["SCAN", found.cursor, "COUNT", count, ...options]], signal);
    if (reply instanceof ServerError) throw reply;
    const [cursor, names] = reply;
    await addKeySizes(found, names, signal);
    found.cursor = cursor;
    found.total = total instanceof ServerError ? 0 : total;
    found.ended = cursor === "0";
    found.seen = found.ended ? found.total : Math.min(found.total, found.seen + (options.length > 0 ? Math.max(count, names.length) : names.length));
    progress(found);
    if (options.length > 0) count = Math.min(SCAN_COUNT.some, count * 4);
    if (performance.now() - begun > PAUSE.milliseconds || found.keys.size - from >= PAUSE.names) break;
  }
  return found;
}

/** Adds keys to what was found, with the memory that each takes. */
async function addKeySizes(found, names, signal) {
  const sizes = await all(names.map((name) => ["MEMORY", "USAGE", name]), signal);
  names.forEach((name, index) => {
    const bytes = sizes[index];
    if (bytes !== null) found.keys.set(pathOf(name), { name, bytes: bytes instanceof ServerError ? 0 : bytes });
  });
}

/** The first page of the keys below `place`. */
export const scanPrefix = (place, options) => continueSearch(search(place), options);

/** What is below a place: groups of keys whose names go on in the same way, and single keys. */
export function levelOf(found) {
  const { place } = found;
  const keys = [...found.keys.values()];
  // What was not looked at yet is as what was.
  const scale = found.ended || found.seen === 0 ? 1 : found.total / found.seen;
  const usualMax = Float64Array.from(keys, (key) => key.bytes).sort().at(-Math.min(OUTLIERS, keys.length));
  const estimate = (key) => key.bytes + Math.min(key.bytes, usualMax) * (scale - 1);
  const rests = keys.map(({ name }) => (typeof name === "string" ? name.slice(place.length) : null));
  const uses = (separator) => rests.filter((rest) => rest !== null && rest.indexOf(separator, 1) > 0).length;
  const separator = found.pattern !== null ? null : SEPARATORS.find((one) => uses(one) > keys.length / 10);
  const groups = new Map();
  const single = [];
  keys.forEach((key, index) => {
    const end = separator && rests[index] !== null ? rests[index].indexOf(separator, 1) : -1;
    if (end < 1) {
      single.push(key);
      return;
    }
    const name = place + rests[index].slice(0, end + 1);
    const group = groups.get(name) ?? { name, count: 0, bytes: 0, keys: [] };
    group.count += 1;
    group.bytes += estimate(key);
    group.keys.push(key);
    groups.set(name, group);
  });
  for (const group of [...groups.values()].filter(({ count }) => count === 1)) {
    groups.delete(group.name);
    single.push(...group.keys);
  }
  const estimated = [...groups.values()].map((group) => ({ ...group, count: group.count * scale }));
  return { groups: estimated.sort((one, other) => other.bytes - one.bytes), single: single.sort((one, other) => other.bytes - one.bytes), scale, estimate };
}

/** Draws the groups as jars on a shelf. Returns false if there is nothing to compare. */
export function drawShares(element, found) {
  const { groups, single, scale, estimate } = levelOf(found);
  const rest = { name: "other keys", bytes: single.reduce((sum, key) => sum + estimate(key), 0), count: single.length * scale };
  const total = groups.reduce((sum, group) => sum + group.bytes, rest.bytes);
  const large = groups.filter((group) => group.bytes >= total / 40).slice(0, 7);
  const small = groups.filter((group) => !large.includes(group));
  for (const group of small) {
    rest.bytes += group.bytes;
    rest.count += group.count;
  }
  if (large.length === 0) return false;
  const one = (group, href) => ({ name: group.name, share: group.bytes / total, text: `${scale > 1 ? "about " : ""}${size(group.bytes)}, ${about(group.count)}`, href });
  const items = large.map((group) => one(group, `#/keys/${pathOf(group.name)}`));
  if (rest.bytes > 0) items.push({ ...one(rest, `#/keys/${pathOf(found.place)}`), isRest: true });
  shareBar(element, items);
  return true;
}

/** Walks over all keys that match a pattern and keeps the largest. `progress` gets them and the share that was looked at. */
export async function largest(pattern, { progress, signal }) {
  let [cursor, seen, best] = ["0", 0, []];
  const total = await run("DBSIZE");
  const options = pattern === "*" ? [] : ["MATCH", pattern];
  do {
    const [next, found] = await run("MEMORY", "LARGEST", cursor, "COUNT", SCAN_COUNT.some, ...options);
    best = [...best, ...found.map(([name, bytes]) => ({ name, bytes }))].sort((one, other) => other.bytes - one.bytes).slice(0, 20);
    seen += SCAN_COUNT.some;
    cursor = next;
    progress(best, cursor === "0" ? 1 : Math.min(0.99, seen / total));
  } while (cursor !== "0" && !signal.aborted);
}
