// Shows which data is in memory and which is only on disk: for the node on the overview, and for single keys.

import { h, setText } from "./dom.js";
import { size, some } from "./format.js";
import { all, may } from "./server.js";

/** @import { Bytes } from "./names.js" */

/** The server counts the memory with and without spilled values separately, so the two differ a little even if nothing has spilled. */
const SPILLED_BYTES_MIN = 64 << 10;

/** The section "Memory and disk". `draw` takes the fields of INFO. */
export function storageSection() {
  const [inMemory, onDisk] = [h("span"), h("span", { class: "second" })];
  const parts = [["In memory", "key"], ["Only on disk", "key second"], ["Journal", ""], ["Free on disk", ""]].map(([name, kind]) => {
    const [value, note] = [h("strong"), h("small")];
    return { value, note, element: h("div", {}, h("dt", { class: kind }, name), h("dd", {}, value, note)) };
  });
  const element = h("section", { class: "storage", "aria-label": "Memory and disk" }, h("h2", {}, "Memory and disk"),
    h("div", { class: "meter" }, inMemory, onDisk), h("dl", {}, parts.map((part) => part.element)));

  /** @param {Record<string, string>} fields */
  function draw(fields) {
    const memory = Number(fields.used_memory);
    const difference = Number(fields.larder_used_memory_with_spilled) - memory;
    const spilled = difference < SPILLED_BYTES_MIN ? 0 : difference;
    const threshold = Number(fields.larder_spill_threshold);
    const coldCount = Number(fields.larder_cold_keys);
    inMemory.style.flexGrow = String(memory);
    onDisk.style.flexGrow = String(spilled);
    const texts = [
      [size(memory), `${coldCount > 0 ? "The keys and values" : "All keys, and the values"} that fit.${threshold > 0 ? ` Values spill above ${size(threshold)}.` : ""}`],
      [size(spilled), `Spilled values${coldCount > 0 ? ` and ${some(coldCount, "idle key")}` : ""}, uncompressed. They are read when a command needs them.`],
      [size(Number(fields.aof_current_size)), "Has every value, including those in memory. Blob files are not counted."],
      [fields.disk_free_bytes ? size(Number(fields.disk_free_bytes)) : "unknown", "On the volume of the data directory."],
    ];
    for (const [index, [value, note]] of texts.entries()) {
      setText(parts[index].value, value);
      setText(parts[index].note, note);
    }
  }
  return { element, draw };
}

/**
 * For each key, the size of its value if that has spilled, and otherwise 0. DEBUG OBJECT neither reads the value nor counts as a
 * use of the key. Without the permission to run it, all sizes are 0.
 * @param {Bytes[]} names
 * @param {AbortSignal} signal
 * @returns {Promise<number[]>}
 */
export async function spilledSizes(names, signal) {
  const commands = names.map((name) => ["DEBUG", "OBJECT", name]);
  // A denied command would add to the ACL log.
  /** @type {boolean[]} */
  const allowed = names.length > 0 ? await may(commands) : [];
  const replies = await all(commands.filter((_, index) => allowed[index]), signal);
  return allowed.map((isAllowed) => {
    const [, stored] = (isAllowed && /serializedlength:(\d+) .* spilled:1/.exec(replies.shift())) || [];
    return Number(stored ?? 0);
  });
}
