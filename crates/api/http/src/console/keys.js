// The key browser: keys by prefix, the largest keys, and the selected key (value.js).

import { showDialog, button, empty, every, fill, h, list, notice, setText } from "./dom.js";
import { continueSearch, largest, levelOf, search, drawShares } from "./finder.js";
import { about, bytesOf, count, pathOf, show, size, some, time, decodePath } from "./format.js";
import { all, fieldsOf, may, partsOf, ServerError, run, select, selected } from "./server.js";
import { value } from "./value.js";

const TYPES = [["", "All types"], ["string", "Strings"], ["hash", "Hashes"], ["list", "Lists"], ["set", "Sets"], ["zset", "Sorted sets"], ["stream", "Streams"], ["queue", "Queues"]];
/** Rows that are shown at first, and with each "Show more". */
const ROWS = 100;
/** Milliseconds after which the page is shown, however long a search takes. */
const SHOWN_AFTER = 100;

export async function keys(element, parts, signal) {
  let found = search("");
  let rows = ROWS;
  let opened = null;

  const databases = h("select", { "aria-label": "Database", onchange: () => { select(Number(databases.value)); location.hash = "#/keys"; restart(""); } });
  const find = h("input", { type: "search", "aria-label": "Find keys", placeholder: "Search key names", spellcheck: "false", autocapitalize: "none" });
  const types = h("select", { "aria-label": "Type", onchange: () => restart(found.place) }, TYPES.map(([type, label]) => h("option", { value: type }, label)));
  const create = button("New key", createKey, "main");
  const trail = h("nav", { class: "trail", "aria-label": "Key prefix" });
  const shares = h("div", { class: "shelf" });
  const body = h("tbody");
  const table = h("table", { class: "keys-found" }, h("thead", {}, h("tr", {}, h("th", {}, "Name"), h("th", {}, "Type"), h("th", { class: "number" }, "Memory"), h("th", { class: "number" }, "Expires in"))), body);
  const none = h("div");
  const foot = h("div", { class: "foot" });
  const detail = h("section", { class: "detail" });
  create.hidden = true;

  fill(element,
    h("header", { class: "row" }, h("h1", {}, "Keys"), databases, h("form", { role: "search", onsubmit: submit }, find, types), create),
    h("div", { class: "panes" }, h("section", { class: "list" }, trail, shares, table, none, foot), detail));

  async function submit(event) {
    event.preventDefault();
    const text = find.value.trim();
    if (text && await run("EXISTS", text) === 1) location.hash = `#/keys//${pathOf(text)}`;
    else location.hash = text ? `#/keys/${pathOf(/[*?[]/.test(text) ? `*${text.replace(/^\*/, "")}` : `*${text}*`)}` : "#/keys";
  }

  /** Draws what was found so far. */
  function draw() {
    const { groups, single } = levelOf(found);
    const isSearch = found.place.startsWith("*");
    shares.hidden = isSearch || groups.length < 2 || !drawShares(shares, found);
    const shown = [...groups, ...single].slice(0, rows);
    table.hidden = shown.length === 0;
    list(body, shown, (item) => (item.keys ? `group ${item.name}` : pathOf(item.name)), (item) => (item.keys ? groupRow(item) : keyRow(item)));
    describe(shown.filter((item) => !item.keys));
    const more = groups.length + single.length - shown.length;
    fill(none, shown.length === 0 && found.ended && (found.total === 0
      ? empty("There are no keys in this database.", h("p", {}, "Press “New key”, or write one from any Redis client:"), h("pre", {}, "redis-cli SET greeting hello"))
      : empty(isSearch ? "No matching keys." : "There are no keys here.", h("a", { href: "#/keys" }, "Show all keys"))));
    fill(foot,
      more > 0 && button(`Show ${Math.min(more, ROWS)} more`, () => { rows += ROWS; draw(); }),
      !found.ended && found.total > 0 && [h("span", { class: "soft" }, `Scanned ${about(found.seen)} of ${about(found.total)} keys.`), !found.isBusy && button("Scan more", () => scanMore())]);
  }

  /** Adds type and time to live to the rows that are visible. */
  async function describe(items) {
    const unknown = items.filter((item) => item.type === undefined);
    for (const item of unknown) item.type = "";
    const replies = await all(unknown.flatMap(({ name }) => [["TYPE", name], ["PTTL", name]]), signal).catch(() => []);
    unknown.forEach((item, index) => {
      [item.type, item.ttl] = replies.slice(index * 2, index * 2 + 2);
    });
    for (const row of body.children) row.update?.(row.item);
  }

  async function scanMore(options = {}) {
    const now = found;
    now.isBusy = true;
    try {
      await continueSearch(now, { signal, progress: () => now === found && draw(), ...options });
    } finally {
      now.isBusy = false;
    }
    if (now === found) draw();
  }

  async function restart(place) {
    found = search(place, types.value);
    rows = ROWS;
    drawTrail(place);
    await scanMore(place || types.value ? {} : { pages: 2 });
  }

  function drawTrail(place) {
    const steps = place.startsWith("*") ? [] : [...place.matchAll(/[^:/]*[:/]+|[^:/]+$/g)];
    fill(trail, h("a", { href: "#/keys" }, "All keys"),
      place.startsWith("*") && h("span", {}, "names matching ", h("code", {}, place)),
      steps.map((step) => h("a", { class: "data", href: `#/keys/${pathOf(place.slice(0, step.index + step[0].length))}` }, step[0])));
  }

  function groupRow(group) {
    const [number, bytes] = [h("td", { class: "soft" }), h("td", { class: "number" })];
    const row = h("tr", { class: "group" }, h("th", { scope: "row" }, h("a", { class: "data", href: `#/keys/${pathOf(group.name)}` }, show(group.name), "…")), number, bytes, h("td"));
    row.update = (now) => {
      setText(number, `${found.ended ? "" : "about "}${some(now.count, "key")}`);
      setText(bytes, size(now.bytes));
    };
    return row;
  }

  function keyRow(item) {
    const [type, bytes, ttl] = [h("span", { class: "tag" }), h("td", { class: "number" }), h("td", { class: "number" })];
    const link = h("a", { class: "data", href: `#/keys/${pathOf(found.place)}/${pathOf(item.name)}` }, show(item.name));
    const row = h("tr", {}, h("th", { scope: "row" }, link), h("td", {}, type), bytes, ttl);
    row.update = (now) => {
      setText(type, now.type || "…");
      setText(bytes, size(now.bytes));
      setText(ttl, now.ttl > 0 ? time(now.ttl / 1000) : "");
      link.toggleAttribute("aria-current", opened === pathOf(now.name));
    };
    return row;
  }

  async function createKey() {
    const values = await showDialog({
      title: "New key", action: "Create",
      fields: [{ name: "name", label: "Name", required: true, value: found.place.startsWith("*") ? "" : found.place }, { name: "text", label: "Value", large: true, note: "Text or JSON. For other types, use the command line: HSET, RPUSH, SADD." }],
    });
    if (!values) return;
    const reply = await run("SET", values.name, values.text, "NX").catch((error) => error);
    if (reply === null) notice("A key with this name already exists.", "wrong");
    else if (reply instanceof ServerError) notice(reply.message, "wrong");
    location.hash = `#/keys/${pathOf(found.place)}/${pathOf(values.name)}`;
  }

  /** The right side without a key: how to find the largest ones. */
  function drawLargest() {
    const body = h("tbody");
    const table = h("table", { hidden: true }, h("thead", {}, h("tr", {}, h("th", {}, "Name"), h("th", { class: "number" }, "Memory"))), body);
    const state = h("p", { class: "soft" }, "Scans all keys. With millions of keys, this takes several seconds.");
    const start = button("Find the largest keys", async () => {
      start.disabled = true;
      table.hidden = false;
      await largest(found.place.startsWith("*") ? "" : found.place, {
        signal,
        progress: (best, share) => {
          setText(state, share === 1 ? "Scan complete." : `Scanned ${Math.round(share * 100)} % of the keys.`);
          list(body, best, (item) => pathOf(item.name), (item) => h("tr", {}, h("th", { scope: "row" }, h("a", { class: "data", href: `#/keys/${pathOf(found.place)}/${pathOf(item.name)}` }, show(item.name))), h("td", { class: "number" }, size(item.bytes))));
        },
      }).catch((error) => setText(state, error.message));
      start.disabled = false;
    });
    fill(detail, h("h2", {}, "Largest keys"), state, start, table);
  }

  let closeKey = new AbortController();
  async function openKey(path) {
    closeKey.abort();
    closeKey = new AbortController();
    signal.addEventListener("abort", () => closeKey.abort());
    opened = path || null;
    element.classList.toggle("has-key", opened !== null);
    for (const row of body.children) row.update?.(row.item);
    if (opened === null) drawLargest();
    else await value(detail, decodePath(path), { back: `#/keys/${pathOf(found.place)}`, signal: closeKey.signal, changed: () => restart(found.place) });
  }

  async function move([place = "", key = ""]) {
    const text = decodePath(place);
    const isNew = text !== found.place || found.total === 0;
    found.place = text;
    if (text.startsWith("*")) find.value = text.replace(/^\*|\*$/g, "");
    // A search among millions of keys goes on while the page already shows what was found.
    const searched = isNew && restart(text);
    await Promise.all([isNew && Promise.race([searched, new Promise((resolve) => setTimeout(resolve, SHOWN_AFTER))]), openKey(key)]);
  }

  async function drawDatabases() {
    const fields = fieldsOf(await run("INFO", "keyspace").catch(() => ""));
    const numbers = new Set([0, selected.db, ...Object.keys(fields).map((name) => Number(name.slice(2)))]);
    fill(databases, [...numbers].sort((one, other) => one - other).map((db) => h("option", { value: db }, `Database ${db}${fields[`db${db}`] ? `: ${about(Number(partsOf(fields[`db${db}`]).keys))}${partsOf(fields[`db${db}`]).missing_shards ? ", partly unavailable" : ""}` : ""}`)));
    databases.value = selected.db;
  }

  may([["SET", "", ""]]).then(([allowed]) => { create.hidden = !allowed; });
  await Promise.all([move(parts), drawDatabases()]);
  return move;
}
