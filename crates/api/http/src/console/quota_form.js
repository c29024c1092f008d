// The form that sets a quota.

import { confirmAction, h, notice, setText } from "./dom.js";
import { labeled, showForm, textInput } from "./form.js";
import { editableName, parseName } from "./names.js";
import { run, ServerError } from "./server.js";

/** @typedef {{kind: string, name: import("./names.js").Bytes, limit: number, used: number, refused: number, evict?: number}} Quota */

const SIZE_NOTE = "Bytes, or a size such as 500mb or 2gb.";
/**
 * For each kind of quota: what its name is, and what its limit is.
 * @type {Record<string, string[]>}
 */
const KINDS = {
  "database-bytes": ["The number of a database.", SIZE_NOTE],
  "bucket-bytes": ["The name of a bucket.", SIZE_NOTE],
  "user-connections": ["A user who is not an administrator.", "Connections on each node."],
  "user-requests": ["A user who is not an administrator.", "Requests per second on each node."],
  "vhost-queues": ["The name of a virtual host, such as /.", "Declared AMQP queues."],
};

/**
 * The exact limit, in the largest unit that divides it.
 * @param {Quota} quota
 */
function limitText({ kind, limit }) {
  const units = Object.entries({ gb: 2 ** 30, mb: 2 ** 20, kb: 2 ** 10 });
  const unit = kind.endsWith("-bytes") && limit > 0 && units.find(([, bytes]) => limit % bytes === 0);
  return unit ? `${limit / unit[1]}${unit[0]}` : String(limit);
}

/**
 * The name as the server stores it. A numbered database or virtual host has several spellings.
 * @param {string} kind
 * @param {string} name
 */
function storedName(kind, name) {
  const number = kind === "vhost-queues" && /^\/?(\d|1[0-5])$/.exec(name)?.[1];
  return number === "0" ? "/" : number || name;
}

/**
 * Asks before a limit that deletes keys is saved, because a missing unit would empty the database.
 * @param {string} db
 * @param {string} limit
 */
const confirmEviction = (db, limit) => confirmAction(`Delete keys of database ${db} above ${limit}${/^\d+$/.test(limit) ? " bytes" : ""}?`,
  "Set the limit", "The next write deletes keys until the database is within this limit.");

/**
 * Changes a quota, or creates one. Resolves to whether it was saved.
 * @param {Quota | null} quota
 */
export function editQuota(quota) {
  const kind = h("select", { disabled: quota !== null, onchange: describe }, Object.keys(KINDS).map((one) => h("option", { selected: one === quota?.kind }, one)));
  const name = textInput({ required: true, disabled: quota !== null, value: quota && editableName(quota.name) });
  const limit = textInput({ required: true, value: quota && limitText(quota) });
  const evict = h("input", { type: "checkbox", checked: Boolean(quota?.evict) });
  const evictRow = h("div", { class: "checks" }, h("label", {}, evict, "Delete the least recently used keys instead of refusing writes"));
  const notes = [h("span"), h("span")];

  function describe() {
    notes.forEach((note, index) => setText(note, KINDS[kind.value][index]));
    evictRow.hidden = kind.value !== "database-bytes";
  }

  async function submit() {
    const subject = quota?.name ?? parseName(name.value);
    /** @type {Quota[]} */
    const others = quota ? [] : await run("QUOTA", "LIST");
    if (others.some((other) => other.kind === kind.value && editableName(other.name) === storedName(kind.value, editableName(subject)))) throw new ServerError("This quota exists. Edit it instead.");
    const evicts = evict.checked && !evictRow.hidden;
    if (evicts && !await confirmEviction(editableName(subject), limit.value.trim())) return false;
    await run("QUOTA", "SET", kind.value, subject, limit.value.trim(), ...(evicts ? ["EVICT"] : []));
    notice("Saved the quota.");
    return true;
  }

  describe();
  const body = [labeled("Kind", kind), labeled("Name", name, notes[0]), labeled("Limit", limit, notes[1]), evictRow];
  return showForm({ title: quota ? "Edit the quota" : "New quota", action: "Save", body, submit });
}
