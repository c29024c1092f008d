// The dialogs that give a key its name: New key and Rename. Neither overwrites a key without asking.

import { confirmAction, fill, h } from "./dom.js";
import { labeled, showForm, textInput } from "./form.js";
import { pathOf, show } from "./format.js";
import { editableName, parseName } from "./names.js";
import { change, may, run, ServerError } from "./server.js";

/** @typedef {import("./names.js").Bytes} Bytes */

/**
 * For each type: its label, the inputs for its first element, and the command that creates it.
 * @type {Record<string, {label: string, inputs: string[], command: (key: Bytes, ...values: string[]) => unknown[]}>}
 */
const TYPES = {
  string: { label: "String", inputs: ["Value"], command: (key, value) => ["SET", key, value, "NX"] },
  hash: { label: "Hash", inputs: ["Field", "Value"], command: (key, field, value) => ["HSET", key, field, value] },
  list: { label: "List", inputs: ["Element"], command: (key, element) => ["RPUSH", key, element] },
  set: { label: "Set", inputs: ["Member"], command: (key, member) => ["SADD", key, member] },
  zset: { label: "Sorted set", inputs: ["Member", "Score"], command: (key, member, score) => ["ZADD", key, score, member] },
  stream: { label: "Stream", inputs: ["Field", "Value"], command: (key, field, value) => ["XADD", key, "*", field, value] },
  json: { label: "JSON", inputs: ["Document"], command: (key, text) => ["JSON.SET", key, "$", text] },
  queue: { label: "Queue", inputs: ["First job"], command: (key, job) => ["ADDJOB", key, job, 0] },
};
const EXISTS = "A key with this name already exists.";
/** 100 years. The input refuses more, because EXPIRE must not fail after the key was written. */
const TTL_SECONDS_MAX = 3153600000;

/**
 * Creates a key that must not exist.
 * @param {Bytes} key
 * @param {unknown[]} command
 * @param {string} seconds The time to live, or "".
 */
async function create(key, command, seconds) {
  if (command[0] === "SET") {
    if ((await run(...command, ...(seconds ? ["EX", seconds] : []))) === null) throw new ServerError(EXISTS);
    return;
  }
  const commands = seconds ? [command, ["EXPIRE", key, seconds]] : [command];
  // A script keeps its earlier writes if a command is refused.
  const denied = (await may(commands)).indexOf(false);
  if (denied >= 0) throw new ServerError(`You have no permission to run ${commands[denied][0]} on this key.`);
  try {
    await change(key, null, ...commands);
  } catch (error) {
    throw error instanceof ServerError && error.code === "CHANGED" ? new ServerError(EXISTS) : error;
  }
}

/**
 * Asks for a new key and creates it. Resolves to its name, or to null if the user canceled.
 * @param {Bytes} prefix The suggested start of the name.
 */
export async function createKey(prefix) {
  const name = textInput({ required: true, value: editableName(prefix), autofocus: true });
  const type = h("select", { onchange: drawInputs }, Object.entries(TYPES).map(([value, { label }]) => h("option", { value }, label)));
  const ttl = h("input", { type: "number", min: 1, max: TTL_SECONDS_MAX, step: 1, placeholder: "never" });
  const expiry = labeled("Expires in (seconds)", ttl);
  const first = h("div", { class: "fields" });
  /** @type {(HTMLInputElement | HTMLTextAreaElement)[]} */
  let inputs = [];

  function drawInputs() {
    const labels = TYPES[type.value].inputs;
    inputs = labels.map((label) => {
      if (label === "Score") return h("input", { type: "number", step: "any", required: true, value: 0 });
      return label === "Field" || label === "Member" ? textInput() : h("textarea", { rows: 3, spellcheck: "false" });
    });
    fill(first, labels.map((label, index) => labeled(label, inputs[index])));
    expiry.hidden = ttl.disabled = type.value === "queue";
  }

  drawInputs();
  const isCreated = await showForm({
    title: "New key", action: "Create", body: [labeled("Name", name), labeled("Type", type), first, expiry],
    submit() {
      const key = parseName(name.value);
      const seconds = ttl.disabled || ttl.value === "" ? "" : String(ttl.valueAsNumber);
      return create(key, TYPES[type.value].command(key, ...inputs.map((input) => input.value)), seconds);
    },
  });
  return isCreated ? parseName(name.value) : null;
}

/**
 * Asks for a new name and renames a key. Resolves to the new name, or to null if nothing changed.
 * @param {Bytes} key
 */
export async function renameKey(key) {
  const name = textInput({ required: true, value: editableName(key) });
  const isSame = () => pathOf(parseName(name.value)) === pathOf(key);
  async function submit() {
    const target = parseName(name.value);
    try {
      if (isSame() || (await run("RENAMENX", key, target)) === 1) return true;
    } catch (error) {
      if (!(error instanceof ServerError) || error.code !== "CROSSSLOT") throw error;
      throw new ServerError("In this database, both names must have the same hash slot. Use the same hash tag, as in {user:7}:old and {user:7}:new.");
    }
    if (!(await confirmAction(`Replace ${show(target)}?`, "Replace", `${EXISTS} Its value will be lost.`))) return false;
    await run("RENAME", key, target);
    return true;
  }
  const isDone = await showForm({ title: `Rename ${show(key)}`, action: "Rename", body: labeled("New name", name), submit });
  return isDone && !isSame() ? parseName(name.value) : null;
}
