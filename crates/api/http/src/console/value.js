// The viewer and editor for one key.
//
// Large values come in pages. Each change names the version that was shown, so a concurrent change is never overwritten.
// An editor holds the stored text, not its formatted view, and writes nothing if the user changed nothing.

import { bloomFilter, jsonDocument } from "./documents.js";
import { showDialog, button, confirmAction, empty, every, fill, h, notice } from "./dom.js";
import { searchElements } from "./elementsearch.js";
import { actionButton, explain, messageOf, textInput } from "./form.js";
import { bytesOf, count, hex, pathOf, show, size, some, time, typeName, fromBytes } from "./format.js";
import { consumerGroups } from "./groups.js";
import { jsonTree } from "./json_tree.js";
import { renameKey } from "./keycreate.js";
import { canDownload, downloadKey } from "./keydownload.js";
import { JSON_BYTES_MAX, setLongText } from "./longtext.js";
import { searchPattern } from "./names.js";
import { all, change, may, ServerError, run, runExact } from "./server.js";
import { indentJson, restoreLineEndings } from "./text.js";

/** Bytes of a string, elements of a collection and characters of an element that are shown at first. */
const PAGE = { bytes: 64 * 1024, elements: 100, characters: 4000 };

/**
 * The types: `size` counts the elements. `page(key, at)` is the command for a page, `rows(reply)` makes rows and the
 * place of the next page of its reply. A row is {cells, edit, remove}: `cells` are words, `edit(value)` and `remove` are
 * commands. `add` describes the form for a new element; its `existing` command returns null unless that would replace one.
 * elementsearch.js describes the members for searching.
 */
const TYPES = {
  hash: {
    names: ["Field", "Value"], one: "field", size: "HLEN", scan: "HSCAN", search: "Search field names",
    page: (key, at) => ["HSCAN", key, at ?? "0", "COUNT", PAGE.elements],
    rows: (key, [next, flat]) => ({
      next: next === "0" ? null : next,
      rows: pairs(flat).map(([field, value]) => ({ cells: [field, value], edit: (text) => [setField(key, field, text)], remove: [["HDEL", key, field]] })),
    }),
    add: { fields: [["field", "Field"], ["value", "Value"]], command: (key, { field, value }) => setField(key, field, value), existing: (key, { field }) => ["HGET", key, field] },
  },
  list: {
    names: ["Index", "Element"], one: "element", size: "LLEN", search: "Search elements",
    page: (key, at, limit = PAGE.elements) => ["LRANGE", key, at ?? 0, (at ?? 0) + limit - 1],
    rows: (key, elements, at = 0, limit = PAGE.elements) => ({
      next: elements.length < limit ? null : at + limit,
      rows: elements.map((element, index) => ({
        cells: [at + index, element], searched: [element],
        edit: (text) => [["LSET", key, at + index, text]],
        // A list has no command that removes by place. So the element becomes something that no other is.
        remove: [["LSET", key, at + index, GONE], ["LREM", key, 1, GONE]],
      })),
    }),
    add: { fields: [["value", "Element"]], command: (key, { value }) => ["RPUSH", key, value] },
  },
  set: {
    names: ["Member"], one: "member", size: "SCARD", scan: "SSCAN", search: "Search members",
    page: (key, at) => ["SSCAN", key, at ?? "0", "COUNT", PAGE.elements],
    rows: (key, [next, members]) => ({ next: next === "0" ? null : next, rows: members.map((member) => ({ cells: [member], remove: [["SREM", key, member]] })) }),
    add: { fields: [["value", "Member"]], command: (key, { value }) => ["SADD", key, value] },
  },
  zset: {
    names: ["Member", "Score"], one: "member", size: "ZCARD", scan: "ZSCAN", search: "Search members",
    page: (key, at) => ["ZRANGE", key, at ?? 0, (at ?? 0) + PAGE.elements - 1, "REV", "WITHSCORES"],
    rows: (key, flat, at = 0) => ({
      next: flat.length < 2 * PAGE.elements ? null : at + PAGE.elements,
      rows: pairs(flat).map(([member, score]) => ({ cells: [member, score], edit: (text) => [["ZADD", key, text, member]], remove: [["ZREM", key, member]] })),
    }),
    scanRows: (key, [next, flat]) => ({ ...TYPES.zset.rows(key, flat), next: next === "0" ? null : next }),
    add: { fields: [["value", "Member"], ["score", "Score"]], command: (key, { value, score }) => ["ZADD", key, score, value], existing: (key, { value }) => ["ZSCORE", key, value] },
  },
  stream: {
    names: ["Entry", "Fields"], one: "entry", many: "entries", size: "XLEN", search: "Search IDs, fields and values",
    page: (key, at, limit = PAGE.elements) => ["XREVRANGE", key, at ?? "+", "-", "COUNT", limit],
    rows: (key, entries, _, limit = PAGE.elements) => ({
      next: entries.length < limit ? null : `(${entries.at(-1)[0]}`,
      rows: entries.map(([id, flat]) => ({ cells: [id, pairs(flat).map(([name, value]) => `${show(name)}: ${show(value)}`).join("\n")], searched: [id, ...flat], remove: [["XDEL", key, id]] })),
    }),
    add: { fields: [["field", "Field"], ["value", "Value"]], command: (key, { field, value }) => ["XADD", key, "*", field, value] },
  },
};
/** Characters that no text has. */
const UNSEEN = /[\0-\x08\x0e-\x1f\x7f]/;
const GONE = "larder console: this element is removed";

/** Unlike HSET, this keeps the expiry time of the field. */
const setField = (key, field, value) => ["HSETEX", key, "KEEPTTL", "FIELDS", 1, field, value];

const pairs = (flat) => Array.from({ length: flat.length / 2 }, (_, index) => [flat[2 * index], flat[2 * index + 1]]);

/**
 * Shows a key in `element`. `changed` is called if the list of keys is out of date. `view` has the search and the tab, which
 * stay when the key is shown again.
 */
export async function value(element, key, { back, signal: opened, changed, view = {} }) {
  const current = new AbortController();
  const signal = AbortSignal.any([opened, current.signal]);
  const [type, bytes, ttl, version] = await all([["TYPE", key], ["MEMORY", "USAGE", key], ["PTTL", key], ["OBJECT", "VERSION", key]], signal);
  if (signal.aborted) return;
  const closing = h("a", { class: "back", href: back }, "Back to the list");
  const title = h("h2", { class: "data name" }, show(key));
  if (type instanceof ServerError || type === "none") {
    fill(element, closing, title, type instanceof ServerError ? h("p", { class: "wrong" }, type.message) : empty("This key does not exist.", h("p", {}, "It has expired or was deleted.")));
    return;
  }
  const [mayDelete, mayExpire, mayRename] = await may([["DEL", key], ["PEXPIRE", key, 1], ["RENAMENX", key, key]]);
  if (signal.aborted) return;
  const stale = h("p", { class: "stale", role: "status", hidden: true }, "Another client changed this key. ", button("Show the new value", again));
  const facts = [h("span", { class: "tag" }, typeName(type)), !(bytes instanceof ServerError) && `${size(bytes)} of memory`, h("span", {}, ttl > 0 ? `expires in ${time(ttl / 1000)}` : "never expires")];
  const content = h("div", { class: "content" });
  const reopen = { again, key, version, signal, view };
  fill(element, closing, title, h("p", { class: "facts" }, facts),
    h("div", { class: "buttons actions" },
      canDownload(type) && actionButton("Download", () => downloadKey(key, type)),
      mayRename && type !== "queue" && actionButton("Rename", rename),
      mayExpire && button("Set expiry", () => expire(key, ttl, again)),
      mayDelete && button("Delete", () => remove(key, back, changed), "careful")),
    stale, content);

  function again() {
    current.abort();
    return value(element, key, { back, signal: opened, changed, view }).catch(explain);
  }

  async function rename() {
    const name = await renameKey(key);
    if (name === null) return;
    location.hash = `${back}/${pathOf(name)}`;
    changed();
  }

  try {
    if (type === "string") await text(content, reopen);
    else if (type === "queue") fill(content, h("p", {}, "This is a queue. ", h("a", { href: `#/queues/${pathOf(key)}` }, "Show its jobs")));
    else if (type === "stream") await stream(content, reopen);
    else if (type === "ReJSON-RL") await jsonDocument(content, reopen);
    else if (type === "MBbloom--") await bloomFilter(content, reopen);
    else if (TYPES[type]) await collection(content, TYPES[type], reopen);
    else fill(content, h("p", {}, `The console does not show values of the type ${type}.`));
  } catch (error) {
    fill(content, h("p", { class: "wrong" }, messageOf(error)));
  }
  if (version instanceof ServerError) return;

  // Asks every few seconds whether somebody else has changed the key.
  every(4, signal, async () => {
    const now = await run("OBJECT", "VERSION", key).catch(() => version);
    stale.hidden = now === version;
  });
}

async function remove(key, back, changed) {
  if (!(await showDialog({ title: `Delete ${show(key)}?`, text: "This cannot be undone.", action: "Delete", kind: "danger" }))) return;
  try {
    await run("DEL", key);
    notice(`Deleted ${show(key)}.`);
    location.hash = back;
    changed();
  } catch (error) {
    explain(error);
  }
}

async function expire(key, ttl, again) {
  const shown = ttl > 0 ? String(Math.ceil(ttl / 1000)) : "";
  const values = await showDialog({
    title: "Set the time to live (TTL)", action: "Set",
    fields: [{ name: "seconds", label: "Seconds from now", type: "number", min: 1, step: 1, value: shown, note: "Leave this empty to remove the expiry." }],
  });
  if (!values || values.seconds === shown) return;
  await run(...(values.seconds ? ["EXPIRE", key, values.seconds] : ["PERSIST", key])).catch(explain);
  again();
}

/** A string: as text, as JSON, as a tree, or as bytes. */
async function text(element, { key, version, again }) {
  const [bytesCount, start] = await Promise.all([run("STRLEN", key), run("GETRANGE", key, 0, PAGE.bytes - 1)]);
  const mayBeJson = bytesCount > PAGE.bytes && bytesCount <= JSON_BYTES_MAX && /^\s*[[{]/.test(new TextDecoder().decode(bytesOf(start)));
  const page = mayBeJson ? await run("GETRANGE", key, 0, JSON_BYTES_MAX - 1) : start;
  let raw = page;
  let at = mayBeJson ? JSON_BYTES_MAX : PAGE.bytes;
  const isWhole = bytesCount <= at;
  const json = isWhole && typeof page === "string" ? indentJson(page) : undefined;
  const forms = [
    json !== undefined && ["JSON", () => json],
    json !== undefined && ["Tree", () => json],
    (typeof page === "string" || !isWhole) && ["Text", () => (typeof raw === "string" ? raw : new TextDecoder().decode(bytesOf(raw)))],
    ["Bytes", () => hex(bytesOf(raw))],
  ].filter(Boolean);
  const shown = h("pre", { tabindex: 0, "aria-label": "Value" });
  const tabs = h("div", { class: "tabs", role: "group", "aria-label": "Show as" });
  const view = h("div");
  let form = typeof page === "string" && UNSEEN.test(page) ? forms.at(-1) : forms[0];
  const draw = () => {
    fill(tabs, forms.map((one) => h("button", { type: "button", "aria-pressed": String(one === form), onclick: () => { form = one; draw(); } }, one[0])));
    setLongText(shown, form[1]());
    fill(view, form[0] === "Tree" ? jsonTree(json) : shown);
  };
  draw();
  const more = h("div", { class: "foot" });
  const drawMore = () => fill(more, at < bytesCount && [h("span", { class: "soft" }, `${size(at)} of ${size(bytesCount)}`), actionButton("Show the next part", async () => {
    fill(more);
    const next = bytesOf(await run("GETRANGE", key, at, at + PAGE.bytes - 1).finally(drawMore));
    raw = fromBytes(Uint8Array.from([...bytesOf(raw), ...next]));
    at += PAGE.bytes;
    draw();
    drawMore();
  })]);
  drawMore();
  const [mayEdit] = await may([["SET", key, ""]]);
  const canEdit = mayEdit && isWhole && typeof page === "string";
  const edit = canEdit && button("Edit", () => {
    const input = h("textarea", { rows: Math.min(24, Math.max(4, shown.textContent.split("\n").length + 1)), spellcheck: "false", "aria-label": "New value", value: page });
    fill(element, input, h("div", { class: "buttons" }, button("Save", save, "main"), button("Cancel", again, "quiet")));
    input.focus();
    async function save() {
      try {
        const edited = restoreLineEndings(page, input.value);
        if (edited === page) {
          again();
          return;
        }
        const media = (await run("GETVER", key, "MEDIATYPE"))?.[2];
        const reply = await run("SET", key, edited, "IFVER", version, "KEEPTTL", ...(media ? ["MEDIATYPE", media] : []));
        if (reply === null) throw Object.assign(new ServerError("changed"), { code: "CHANGED" });
        notice("Saved.");
        again();
      } catch (error) {
        explain(error);
      }
    }
  });
  fill(element, h("div", { class: "row" }, tabs, edit), view, more);
}

/** A stream: its entries, or its consumer groups. */
async function stream(element, shown) {
  const { key, view, again } = shown;
  const part = h("div", { class: "fields" });
  const tab = (label, isGroups) => h("button", { type: "button", "aria-pressed": String(isGroups === Boolean(view.isGroups)), onclick: () => { view.isGroups = isGroups; again(); } }, label);
  fill(element, h("div", { class: "tabs", role: "group", "aria-label": "Show" }, tab("Entries", false), tab("Consumer groups", true)), part);
  await (view.isGroups ? consumerGroups(part, key, view, again) : collection(part, TYPES.stream, shown)).catch((error) => fill(part, h("p", { class: "wrong" }, messageOf(error))));
}

/** A hash, list, set, sorted set or stream, a page at a time. */
async function collection(element, type, { key, version, again, signal, view }) {
  const body = h("tbody");
  const more = h("div", { class: "foot" });
  const total = await run(type.size, key);
  const sample = type.add.command(key, { field: "", value: "", score: 0 });
  const [mayChange, mayRun] = await may([sample, ["EVAL", "", 1, key]]);
  // An ID always names the same entry, so changes of a stream need no version. Each delivery changes that version.
  const isGuarded = type !== TYPES.stream;
  const canChange = mayChange && (mayRun || !isGuarded);
  const find = textInput({ type: "search", "aria-label": type.search, placeholder: type.search, value: view.search ?? "", oninput: () => find.value === "" && restart() });
  let listing = new AbortController();

  async function apply(...commands) {
    try {
      await (isGuarded ? change(key, version, ...commands) : run(...commands[0]));
      again();
    } catch (error) {
      explain(error);
    }
  }

  async function edit(row) {
    const at = type.names.length - 1;
    const values = await showDialog({ title: `Change “${show(row.cells[0])}”`, action: "Save", fields: [{ name: "value", label: type.names[at], large: at > 0 && type !== TYPES.zset, value: row.cells[at] }] });
    const edited = values ? restoreLineEndings(row.cells[at], values.value) : row.cells[at];
    if (edited !== row.cells[at]) apply(...row.edit(edited));
  }

  async function add() {
    const values = await showDialog({ title: `Add ${type.one === "element" || type.one === "entry" ? "an" : "a"} ${type.one}`, action: "Add", fields: type.add.fields.map(([name, label]) => ({ name, label, required: name !== "value" })) });
    if (!values) return;
    const replaces = type.add.existing && await run(...type.add.existing(key, values)) !== null;
    if (!replaces || await confirmAction(`Replace the ${type.names[1].toLowerCase()} of “${values.field ?? values.value}”?`, "Replace", `This ${type.one} already exists.`)) apply(type.add.command(key, values));
  }

  async function removeRow(row) {
    const name = show(row.cells[type === TYPES.list ? 1 : 0]);
    if (await confirmAction(`Remove the ${type.one} “${name.length > 80 ? `${name.slice(0, 80)}…` : name}”?`, "Remove")) apply(...row.remove);
  }

  function restart() {
    listing.abort();
    listing = new AbortController();
    view.search = find.value;
    fill(body);
    next(null).catch(explain);
  }

  async function next(at) {
    const wanted = AbortSignal.any([signal, listing.signal]);
    fill(more, view.search && h("span", { class: "soft" }, "Searching…"));
    const { rows, next: after } = view.search ? await searchElements(type, key, searchPattern(view.search), at, wanted)
      : type.rows(key, await runExact(...type.page(key, at)), at ?? undefined);
    if (wanted.aborted) return;
    body.append(...rows.map((row) => h("tr", {},
      row.cells.map((cell, index) => cellOf(cell, index === 0)),
      canChange && h("td", { class: "tools" },
        row.edit && typeof row.cells.at(-1) !== "object" && button("Edit", () => edit(row), "quiet"),
        button("Remove", () => removeRow(row), "quiet")))));
    const shown = body.children.length;
    const state = view.search ? `${some(shown, "match", "matches")}${after === null ? "" : " so far"}` : after !== null && `${count(shown)} of ${count(total)}`;
    fill(more, state && h("span", { class: "soft" }, state), after !== null && actionButton("Show more", () => next(after)));
  }

  fill(element, h("div", { class: "row" }, h("p", {}, some(total, type.one, type.many)), canChange && actionButton(`Add ${type.one}`, add)),
    h("form", { role: "search", "aria-label": "Elements", onsubmit: (event) => { event.preventDefault(); restart(); } }, find),
    h("table", {}, h("thead", {}, h("tr", {}, type.names.map((name) => h("th", {}, name)), canChange && h("th", {}, h("span", { class: "unseen" }, "Change")))), body), more);
  await next(null);
}

/** The cell for an element. A long one is shortened until the user asks for all of it. */
function cellOf(cell, isHeader) {
  const element = h(isHeader ? "th" : "td", { class: "data word", scope: isHeader && "row" });
  if ((cell.base64 ?? String(cell)).length <= PAGE.characters) return fill(element, pretty(cell));
  return fill(element, `${show(cell).slice(0, 300)}… `, button("Show all", () => setLongText(element, pretty(cell)), "quiet"));
}

/** JSON inside an element gets lines of its own. */
function pretty(cell) {
  const json = typeof cell === "string" && cell.length <= JSON_BYTES_MAX ? indentJson(cell) : undefined;
  if (json !== undefined) return json;
  return typeof cell === "string" && cell.includes("\n") ? cell : show(cell);
}
