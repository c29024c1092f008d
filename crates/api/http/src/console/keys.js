// The key browser: keys by prefix, the largest keys, and the selected key (value.js).
//
// The address is #/keys/PLACE/KEY. PLACE is a prefix, "=" and the text of a search, or "@INDEX=QUERY".

import { button, empty, fill, h, list, setText } from "./dom.js";
import { continueSearch, indexSearch, largest, levelOf, patternOf, search, drawShares } from "./finder.js";
import { actionButton, explain, messageOf } from "./form.js";
import { about, pathOf, show, size, some, time, typeName, decodePath } from "./format.js";
import { createKey } from "./keycreate.js";
import { deleteMatching } from "./keydelete.js";
import { editableName, parseName, prefixPattern, searchPattern } from "./names.js";
import { all, DATABASES, fieldsOf, may, partsOf, run, select, selected } from "./server.js";
import { spilledSizes } from "./storage.js";
import { value } from "./value.js";

const TYPES = [["", "All types"], ["string", "Strings"], ["hash", "Hashes"], ["list", "Lists"], ["set", "Sets"], ["zset", "Sorted sets"], ["stream", "Streams"], ["ReJSON-RL", "JSON"], ["MBbloom--", "Bloom filters"], ["queue", "Queues"]];
/** Rows that are shown at first, and with each "Show more". */
const ROWS = 100;
/** Milliseconds after which the page is shown, however long a search takes. */
const SHOWN_AFTER = 100;

const NAMES = new Intl.Collator("en", { numeric: true });
/** The orders of the list, by the heading of their column. Numbers in names are compared by value: `k9` comes before `k10`. */
const ORDERS = {
  Name: { direction: "ascending", compare: (one, other) => NAMES.compare(show(one.name), show(other.name)) },
  Memory: { direction: "descending", compare: (one, other) => other.bytes - one.bytes },
};
let order = ORDERS.Name;

/** What the search field says, without and with an index. */
const PROMPTS = {
  names: { ariaLabel: "Find keys", placeholder: "Text, or a pattern: user:7*" },
  index: { ariaLabel: "Query", placeholder: "Words, or @price:[0 20]" },
};

/** The index and the typed text of a place. Both are still encoded, and the index is null for a search by name. */
function partsOfPlace(place) {
  const [, index = null, text = ""] = /^(?:@([^=]*))?=(.*)$/.exec(place) ?? [];
  return { index, text };
}

export async function keys(element, parts, signal) {
  let found = search("");
  let place = "";
  let rows = ROWS;
  let opened = null;

  const databases = h("select", { "aria-label": "Database", onchange: changeDatabase });
  const indexes = h("select", { "aria-label": "Search in", hidden: true, onchange: changeIndex });
  let indexNames = [];
  const find = h("input", { type: "search", spellcheck: "false", autocapitalize: "none" });
  const types = h("select", { "aria-label": "Type", onchange: refresh }, TYPES.map(([type, label]) => h("option", { value: type }, label)));
  const create = actionButton("New key", async () => {
    const name = await createKey(found.place);
    if (name === null) return;
    // The page may already show that this key does not exist.
    if (opened === pathOf(name)) await openKey(opened);
    location.hash = `#/keys/${place}/${pathOf(name)}`;
    refresh();
  }, "main");
  const deleteAll = actionButton("Delete keys…", () => deleteMatching(patternOf(found), types.value, () => { location.hash = `#/keys/${place}`; refresh(); }), "careful");
  const trail = h("nav", { class: "trail", "aria-label": "Key prefix" });
  const shares = h("div", { class: "shelf" });
  const body = h("tbody");
  const [byName, byMemory] = Object.entries(ORDERS).map(([title, one]) => h("th", { class: one === ORDERS.Memory && "number" }, button(title, () => { order = one; draw(); }, "sort")));
  const table = h("table", { class: "keys-found" }, h("thead", {}, h("tr", {}, byName, h("th", {}, "Type"), byMemory, h("th", { class: "number" }, "Expires in"))), body);
  const none = h("div");
  const foot = h("div", { class: "foot" });
  const detail = h("section", { class: "detail" });
  create.hidden = deleteAll.hidden = true;

  fill(element,
    h("header", { class: "row" }, h("h1", {}, "Keys"), databases, h("form", { role: "search", onsubmit: submit }, indexes, find, types), create),
    h("div", { class: "panes" }, h("section", { class: "list" }, h("div", { class: "row" }, trail, deleteAll), shares, table, none, foot), detail));

  /** Nothing of the previous database stays on the page. */
  function changeDatabase() {
    select(Number(databases.value));
    location.hash = "#/keys";
    place = find.value = "";
    indexNames = [];
    fill(body);
    fill(none);
    openKey("");
    refresh();
  }

  function changeIndex() {
    location.hash = indexes.value ? `#/keys/${indexes.value}=` : "#/keys";
  }

  /** The index of the address is offered even if it is not listed: it may be an alias. */
  function drawIndexes() {
    const { index } = partsOfPlace(place);
    const paths = [...new Set([...indexNames.map(pathOf), ...(index === null ? [] : [index])])];
    fill(indexes, h("option", { value: "" }, "Key names"), paths.map((path) => h("option", { value: `@${path}` }, `Index ${show(decodePath(path))}`)));
    indexes.value = index === null ? "" : `@${index}`;
    indexes.hidden = paths.length === 0;
    types.hidden = index !== null;
    Object.assign(find, index === null ? PROMPTS.names : PROMPTS.index);
  }

  async function loadIndexes() {
    const { db } = selected;
    const names = await run("FT._LIST").catch(() => []);
    if (db !== selected.db) return;
    indexNames = names.sort((one, other) => NAMES.compare(show(one), show(other)));
    drawIndexes();
  }

  async function submit(event) {
    event.preventDefault();
    const text = find.value.trim();
    const name = parseName(text);
    // Many names contain brackets or a question mark.
    const isKey = text && !indexes.value && !text.includes("*") && await run("EXISTS", name).catch(() => 0) === 1;
    const address = isKey ? `#/keys//${pathOf(name)}` : text || indexes.value ? `#/keys/${indexes.value}=${pathOf(text)}` : "#/keys";
    if (location.hash === address) refresh();
    else location.hash = address;
  }

  /** Draws what was found so far. */
  function draw() {
    const { groups, single } = levelOf(found);
    const isSearch = found.pattern !== null;
    shares.hidden = isSearch || groups.length < 2 || !drawShares(shares, found);
    const shown = [...groups.sort(order.compare), ...single.sort(order.compare)].slice(0, rows);
    byName.ariaSort = order === ORDERS.Name ? order.direction : null;
    byMemory.ariaSort = order === ORDERS.Memory ? order.direction : null;
    table.hidden = shown.length === 0;
    list(body, shown, (item) => (item.keys ? `group ${item.name}` : pathOf(item.name)), (item) => (item.keys ? groupRow(item) : keyRow(item)));
    describe(shown.filter((item) => !item.keys));
    const more = groups.length + single.length - shown.length;
    fill(none, shown.length === 0 && found.ended && (found.total === 0 && found.index === null
      ? empty("There are no keys in this database.", h("p", {}, "Press “New key”, or write one from any Redis client:"), h("pre", {}, "redis-cli SET greeting hello"))
      : empty(isSearch ? "No matching keys." : "There are no keys here.", h("a", { href: "#/keys" }, "Show all keys"))));
    const [verb, things, action] = found.index === null ? ["Scanned", "keys", "Scan more"] : ["Loaded the best", "matches", "Load more"];
    fill(foot,
      more > 0 && button(`Show ${Math.min(more, ROWS)} more`, () => { rows += ROWS; draw(); }),
      !found.ended && found.total > 0 && [h("span", { class: "soft" }, `${verb} ${about(found.seen)} of ${about(found.total)} ${things}.`), !found.isBusy && actionButton(action, scanMore)]);
  }

  /** Adds the type, the time to live and the size on disk to the rows that are visible. */
  async function describe(items) {
    const unknown = items.filter((item) => item.type === undefined);
    for (const item of unknown) item.type = "";
    const names = unknown.map(({ name }) => name);
    const [replies, spilled] = await Promise.all([
      all(names.flatMap((name) => [["TYPE", name], ["PTTL", name]]), signal).catch(() => []),
      spilledSizes(names, signal).catch(() => []),
    ]);
    unknown.forEach((item, index) => {
      const [type, ttl] = replies.slice(index * 2, index * 2 + 2);
      [item.type, item.ttl] = [type?.code === "NOPERM" ? "no access" : typeof type === "string" ? type : "", ttl];
      item.spilled = spilled[index];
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

  async function restart() {
    const text = decodePath(place.replace(/^=/, ""));
    const { index, text: query } = partsOfPlace(place);
    if (index !== null) found = indexSearch(decodePath(index), decodePath(query));
    else if (place.startsWith("=")) found = search("", types.value, searchPattern(show(text)));
    else found = typeof text === "string" ? search(text, types.value) : search("", types.value, prefixPattern(text));
    rows = ROWS;
    drawTrail();
    drawIndexes();
    if (index !== null) {
      // The keys of the previous search must not stay beside an error.
      deleteAll.hidden = true;
      draw();
    }
    await scanMore(place || types.value ? {} : { pages: 2 });
    await drawButtons();
  }

  function refresh() {
    Promise.all([restart(), drawDatabases(), loadIndexes()]).catch(explain);
  }

  /** Permissions can depend on the name, so the names in the list are tried, too. */
  async function drawButtons() {
    const now = found;
    const { groups, single } = levelOf(now);
    const listed = [...groups, ...single].slice(0, ROWS).map(({ name }) => name);
    const names = [show(patternOf(now)), ...listed];
    const allowed = await may([...names.map((name) => ["SET", name, ""]), ...names.map((name) => ["DEL", name])]);
    if (now !== found) return;
    create.hidden &&= !allowed.slice(0, names.length).includes(true);
    // It deletes by pattern, and a query is none.
    deleteAll.hidden = now.index !== null || !allowed.slice(names.length).includes(true) || (now.ended && listed.length === 0);
  }

  function drawTrail() {
    const steps = [...found.place.matchAll(/[^:/]*[:/]+|[^:/]+$/g)];
    fill(trail, h("a", { href: "#/keys" }, "All keys"),
      found.index !== null && h("span", { class: "word" }, "matches of ", h("code", {}, show(found.query || "*"))),
      found.index === null && found.pattern !== null && h("span", { class: "word" }, "names matching ", h("code", {}, editableName(found.pattern))),
      steps.map((step) => h("a", { class: "data", href: `#/keys/${pathOf(found.place.slice(0, step.index + step[0].length))}` }, show(step[0]))));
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
    const [type, bytes, ttl] = [h("span", { class: "tag" }), h("span"), h("td", { class: "number" })];
    const spilled = h("small", { class: "below" });
    const link = h("a", { class: "data" }, show(item.name));
    const row = h("tr", {}, h("th", { scope: "row" }, link), h("td", {}, type), h("td", { class: "number" }, bytes, spilled), ttl);
    row.update = (now) => {
      link.href = `#/keys/${place}/${pathOf(now.name)}`;
      setText(type, typeName(now.type) || "…");
      setText(bytes, now.bytes > 0 ? size(now.bytes) : "");
      setText(spilled, now.spilled > 0 ? `${size(now.spilled)} on disk` : "");
      setText(ttl, now.ttl > 0 ? time(now.ttl / 1000) : "");
      link.toggleAttribute("aria-current", opened === pathOf(now.name));
    };
    return row;
  }

  /** The right side without a key: how to find the largest ones. */
  function drawLargest() {
    const body = h("tbody");
    const table = h("table", { hidden: true }, h("thead", {}, h("tr", {}, h("th", {}, "Name"), h("th", { class: "number" }, "Memory"))), body);
    const state = h("p", { class: "soft" }, "Scans all keys. With millions of keys, this takes several seconds.");
    const start = button("Find the largest keys", async () => {
      start.disabled = true;
      table.hidden = false;
      await largest(patternOf(found), {
        signal: closeKey.signal,
        progress: (best, share) => {
          setText(state, share === 1 ? "Scan complete." : `Scanned ${Math.round(share * 100)} % of the keys.`);
          list(body, best, (item) => pathOf(item.name), (item) => h("tr", {}, h("th", { scope: "row" }, h("a", { class: "data", href: `#/keys/${place}/${pathOf(item.name)}` }, show(item.name))), h("td", { class: "number" }, size(item.bytes))));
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
    else await value(detail, decodePath(path), { back: `#/keys/${place}`, signal: closeKey.signal, changed: refresh });
  }

  async function move([next = "", key = ""]) {
    const isNew = next !== place || found.total === 0;
    place = next;
    if (isNew) find.value = show(decodePath(partsOfPlace(place).text));
    // A search among millions of keys goes on while the page already shows what was found.
    const searched = isNew && restart().catch((error) => fill(none, h("p", { class: "wrong" }, messageOf(error))));
    await Promise.all([isNew && Promise.race([searched, new Promise((resolve) => setTimeout(resolve, SHOWN_AFTER))]), openKey(key).catch((error) => messageOf(error) && fill(detail, h("p", { class: "wrong" }, error.message)))]);
  }

  async function drawDatabases() {
    const fields = fieldsOf(await run("INFO", "keyspace").catch(() => ""));
    fill(databases, DATABASES.map((db) => h("option", { value: db }, `Database ${db}${fields[`db${db}`] ? `: ${about(Number(partsOf(fields[`db${db}`]).keys))}${partsOf(fields[`db${db}`]).missing_shards ? ", partly unavailable" : ""}` : ""}`)));
    databases.value = selected.db;
  }

  may([["SET", "", ""]]).then(([allowed]) => { create.hidden &&= !allowed; }, explain);
  await Promise.all([move(parts), drawDatabases(), loadIndexes()]);
  return move;
}
