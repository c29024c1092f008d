// The dialog that creates or edits an ACL user. It sends only the rules that the user has edited, in one ACL SETUSER.

import { confirmAction, h, notice } from "./dom.js";
import { labeled, showForm, textInput } from "./form.js";
import { show } from "./format.js";
import { logIn, run, ServerError, userName } from "./server.js";

/** @typedef {import("./names.js").Bytes} Bytes */
/** @typedef {{commands: Bytes, keys: Bytes, channels: Bytes, databases: string}} Selector */
/** @typedef {Selector & {name: Bytes, flags: string[], passwords: string[], selectors: Selector[]}} User From ACL GETUSER. */

/** @type {User} */
const NEW_USER = { name: "", flags: ["on"], passwords: [], commands: "+@read +@connection", keys: "~*", channels: "", databases: "alldbs", selectors: [] };

/** @param {string} text */
const words = (text) => text.split(/\s+/).filter(Boolean);

/**
 * Returns the rules of a selector, as they are written between parentheses.
 * @param {Selector} selector
 */
export function selectorRules({ keys, channels, databases, commands }) {
  return [show(keys), "resetchannels", show(channels), databases === "alldbs" ? "" : databases || "resetdbs", show(commands)].filter(Boolean).join(" ");
}

/**
 * The inputs for permissions. `rules` returns the rules that replace this part of a user with the typed text.
 * @type {{label: string, note: string, isLarge?: boolean, text: (user: User) => string, rules: (text: string) => string[]}[]}
 */
const PARTS = [
  {
    label: "Commands", note: "Applied from left to right, such as +@all -@dangerous, or +@read +set.",
    text: (user) => show(user.commands),
    rules(text) {
      const wrong = words(text).find((word) => !/^[+-]/.test(word));
      if (wrong) throw new ServerError(`Commands: “${wrong}” must begin with + to allow it, or with - to deny it.`);
      return ["-@all", ...words(text)];
    },
  },
  {
    label: "Keys", note: "Patterns, such as ~cache:*, or %R~logs:* for reading only. They also apply to queues and blobs.",
    text: (user) => show(user.keys),
    rules: (text) => ["resetkeys", ...words(text).map((word) => (/^[~%]|^allkeys$/.test(word) ? word : `~${word}`))],
  },
  {
    label: "Channels", note: "Pub/Sub patterns, such as &news.*, or &* for all channels.",
    text: (user) => show(user.channels),
    rules: (text) => ["resetchannels", ...words(text).map((word) => (/^&|^allchannels$/.test(word) ? word : `&${word}`))],
  },
  {
    label: "Databases", note: "“all”, or numbers such as 0,3.",
    text: (user) => (user.databases === "alldbs" ? "all" : user.databases.replace(/^db=|^resetdbs$/, "")),
    rules(text) {
      if (text.trim() === "all") return ["alldbs"];
      if (!/^[\d,\s]*$/.test(text)) throw new ServerError("Databases: enter “all”, or numbers such as 0,3.");
      const numbers = text.match(/\d+/g);
      return numbers ? ["resetdbs", `db=${numbers.join(",")}`] : ["resetdbs"];
    },
  },
  {
    label: "Selectors", note: "Optional further sets of permissions, one on each line, such as ~jobs:* +@queue.", isLarge: true,
    text: (user) => user.selectors.map(selectorRules).join("\n"),
    rules: (text) => ["clearselectors", ...text.split("\n").map((line) => line.trim().replace(/^\((.*)\)$/, "$1")).filter(Boolean).map((line) => `(${line})`)],
  },
];

/**
 * Throws if a name cannot be used for a new user. ACL SETUSER would change an existing one.
 * @param {string} name
 */
async function checkNewName(name) {
  if (/[\s:]/.test(name)) throw new ServerError("The name cannot contain spaces or colons.");
  if ((await run("ACL", "GETUSER", name)) !== null) throw new ServerError("A user with this name already exists.");
}

/**
 * Shows the dialog. Resolves to whether the list of users must be read again.
 * @param {User | null} existing Null for a new user.
 */
export async function editUser(existing) {
  const user = existing ?? NEW_USER;
  const isOwn = existing?.name === userName();
  const [wasEnabled, wasOpen] = [user.flags.includes("on"), user.flags.includes("nopass")];
  const name = textInput({ required: true });
  const password = h("input", { type: "password", autocomplete: "new-password", disabled: wasOpen });
  const enabled = h("input", { type: "checkbox", checked: wasEnabled });
  const open = h("input", { type: "checkbox", checked: wasOpen, onchange: () => { password.disabled = open.checked; } });
  const inputs = PARTS.map((part) => {
    const properties = { class: "data", spellcheck: "false", value: part.text(user) };
    // The input shows bytes that are not text as escapes, and an edit would store those.
    const disabled = /\\x[89a-f]/.test(properties.value);
    return part.isLarge ? h("textarea", { ...properties, disabled, rows: 2 }) : textInput({ ...properties, disabled });
  });

  function passwordRules() {
    if (open.checked) return wasOpen ? [] : ["nopass"];
    if (password.value) return ["resetpass", `>${password.value}`];
    if (!existing || wasOpen) throw new ServerError("Enter a password, or select “Needs no password”.");
    return [];
  }

  async function submit() {
    const access = [
      ...(existing && enabled.checked === wasEnabled ? [] : [enabled.checked ? "on" : "off"]),
      ...PARTS.flatMap((part, index) => (existing && inputs[index].value === part.text(user) ? [] : part.rules(inputs[index].value))),
    ];
    const rules = [...access, ...passwordRules()];
    if (rules.length === 0) return true;
    if (isOwn && access.length > 0 && !(await confirmAction("Change your own permissions?", "Change", "You may lose access to this page, and be unable to undo the change."))) return false;
    if (!existing) await checkNewName(name.value);
    else if ((await run("ACL", "GETUSER", existing.name)) === null) throw new ServerError("This user was deleted meanwhile.");
    await run("ACL", "SETUSER", existing?.name ?? name.value, ...rules);
    if (!isOwn) notice(`${existing ? "Saved" : "Created"} the user ${show(existing?.name ?? name.value)}.`);
    else if (!open.checked && password.value) logIn(user.name, password.value);
    return true;
  }

  const body = [
    !existing && labeled("Name", name),
    labeled("Password", password, user.passwords.length > 0 && "Leave this empty to keep the present passwords. A new one replaces them all."),
    h("div", { class: "checks" }, h("label", {}, enabled, "Enabled"), h("label", {}, open, "Needs no password")),
    h("div", { class: "fields columns" }, PARTS.map((part, index) => labeled(part.label, inputs[index], inputs[index].disabled ? "These rules are not text. Change them on the command line." : part.note))),
  ];
  const isSaved = await showForm({ title: existing ? `Edit the user ${show(user.name)}` : "New user", action: existing ? "Save" : "Create", body, submit });
  // The menu shows the login, and every page depends on the permissions.
  if (isSaved && isOwn) location.reload();
  return isSaved && !isOwn;
}
