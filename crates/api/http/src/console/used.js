// Hot keys, and memory usage by key prefix.

import { button, fill, h, list, notice, setText } from "./dom.js";
import { about, count, pathOf, show, size, some } from "./format.js";
import { all, ServerError, run } from "./server.js";

const SECONDS = 10;
/** Keys that the server looks at to estimate the memory of all. */
const SAMPLES = 20000;
const PREFIXES = 10;

const table = (names, body) => h("table", { hidden: true }, h("thead", {}, h("tr", {}, names.map((name, index) => h("th", { class: index > 0 && "number" }, name)))), body);
const keyCell = (name) => h("th", { scope: "row", class: "word" }, h("a", { class: "data", href: `#/keys//${pathOf(name)}` }, show(name)));

/**
 * The keys that take most of the processor's time and of the network. The server measures them only when it is asked to.
 * Returns the section, and a function that shows a reply of HOTKEYS GET.
 */
export function hotKeys(mayMeasure) {
  const body = h("tbody");
  const found = table(["Key", "CPU time", "Network"], body);
  const state = h("p", { class: "soft" });
  const start = button(`Measure for ${SECONDS} seconds`, async () => {
    start.disabled = true;
    const reply = await run("HOTKEYS", "START", "METRICS", 2, "CPU", "NET", "DURATION", SECONDS).catch((error) => error);
    if (reply instanceof ServerError) notice(reply.message, "wrong");
    draw([{ "tracking-active": 1 }]);
  });
  const section = h("section", { hidden: !mayMeasure }, h("h2", {}, "Hot keys"), state, found, h("div", { class: "buttons actions" }, start));

  function draw(reply) {
    const report = Array.isArray(reply) ? reply[0] : null;
    const isActive = report?.["tracking-active"] === 1;
    const keys = new Map();
    const add = (field, ranking = []) => {
      for (let at = 0; at < ranking.length; at += 2) {
        const key = pathOf(ranking[at]);
        keys.set(key, { name: ranking[at], time: 0, bytes: 0, ...keys.get(key), [field]: ranking[at + 1] });
      }
    };
    add("time", report?.["by-cpu-time-us"]);
    add("bytes", report?.["by-net-bytes"]);
    const whole = { time: report?.["all-commands-all-slots-us"], bytes: report?.["net-bytes-all-commands-all-slots"] };
    const share = (key, field) => (whole[field] > 0 ? `${((100 * key[field]) / whole[field]).toFixed(1)} %` : "");
    start.disabled = isActive;
    setText(state, isActive ? "Measuring…"
      : report === null ? "Finds the keys that use the most CPU time and network bandwidth. Measuring adds some overhead, so it runs only on request."
        : keys.size === 0 ? "No keys were accessed during the measurement." : `Share of the total for all commands over ${some(report["collection-duration-ms"] / 1000, "second")}.`);
    found.hidden = keys.size === 0;
    const rows = [...keys.values()].sort((one, other) => other.time - one.time || other.bytes - one.bytes).slice(0, 10);
    list(body, rows, (key) => pathOf(key.name), ({ name }) => {
      const cells = [0, 1].map(() => h("td", { class: "number" }));
      const row = h("tr", {}, keyCell(name), cells);
      row.update = (key) => ["time", "bytes"].forEach((field, index) => setText(cells[index], share(key, field)));
      return row;
    });
  }

  return [section, draw];
}

/** The memory of keys by prefix, estimated from some of them. */
export function prefixes(signal) {
  const body = h("tbody");
  const found = table(["Prefix", "Keys", "Memory", "Average"], body);
  const state = h("p", { class: "soft" });
  const section = h("section", { hidden: true }, h("h2", {}, "Memory by prefix"), state, found);
  all([["DBSIZE"], ["MEMORY", "PREFIXES", "SAMPLES", SAMPLES, "COUNT", PREFIXES]], signal).then(([total, rows]) => {
    section.hidden = rows instanceof ServerError;
    if (section.hidden) return;
    found.hidden = rows.length === 0;
    setText(state, rows.length === 0 ? "There are no keys in this database." : total > SAMPLES ? `Estimated from ${count(SAMPLES)} of ${about(total)} keys. Rare large keys may be missing.` : "");
    fill(body, rows.map(([prefix, keys, bytes]) => h("tr", {},
      h("th", { scope: "row", class: "word" }, prefix === "" ? "Names without a colon" : h("a", { class: "data", href: `#/keys/${pathOf(prefix)}` }, show(prefix), "…")),
      [about(keys), size(bytes), size(bytes / keys)].map((text) => h("td", { class: "number" }, text)))));
  }).catch(() => {});
  return section;
}
