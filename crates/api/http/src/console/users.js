// The Users page: lists the ACL users with their permissions.

import { confirmAction, empty, fill, h, notice, setText } from "./dom.js";
import { actionButton, labeled, showForm, tableOf, textInput } from "./form.js";
import { show, some } from "./format.js";
import { all, logIn, may, run, ServerError, userName } from "./server.js";
import { splitArgs } from "./terminal.js";
import { editUser, selectorRules } from "./userform.js";

/** @typedef {import("./names.js").Bytes} Bytes */
/** @typedef {import("./userform.js").User} User */

/** @returns {Promise<User[]>} */
async function readUsers() {
  /** @type {Bytes[]} */
  const names = await run("ACL", "USERS");
  const replies = await all(names.map((name) => ["ACL", "GETUSER", name]));
  const refusal = replies.find((reply) => reply instanceof ServerError);
  if (refusal) throw refusal;
  return names.flatMap((name, index) => (replies[index] ? [{ name, ...replies[index] }] : []));
}

/**
 * Asks for commands, and shows whether a user may run them.
 * @param {User} user
 */
function testCommand(user) {
  const result = h("p", { role: "status" });
  const line = textInput({ required: true, placeholder: "GET cache:1", class: "data", oninput: () => setText(result, "") });
  async function submit() {
    const args = splitArgs(line.value);
    if (args === null) throw new ServerError("A quote is not closed.");
    const reply = await run("ACL", "DRYRUN", user.name, ...args);
    setText(result, reply === "OK" ? "Allowed." : `Denied. ${show(reply)}`);
    result.className = `state ${reply === "OK" ? "good" : "bad"}`;
    return false;
  }
  return showForm({ title: `Test a command as ${show(user.name)}`, action: "Test", body: [labeled("Command", line, "The command is not run."), result], submit });
}

/** @param {User} user */
function loginOf({ flags, passwords }) {
  if (!flags.includes("on")) return h("span", { class: "state bad" }, "disabled");
  if (flags.includes("nopass")) return h("span", { class: "state watch" }, "needs no password");
  return passwords.length === 0 ? h("span", { class: "state bad" }, "no password set") : some(passwords.length, "password");
}

/** @param {User} user */
function permissionsOf(user) {
  const rows = [["Commands", user.commands], ["Keys", user.keys], ["Channels", user.channels],
    ...(user.databases === "alldbs" ? [] : [["Databases", user.databases]]), ...user.selectors.map((selector) => ["Selector", selectorRules(selector)])];
  return h("dl", { class: "rules" }, rows.map(([name, rules]) => [h("dt", {}, name), h("dd", { class: rules ? "data" : "soft" }, show(rules) || "none")]));
}

/**
 * Shows the page.
 * @param {HTMLElement} element
 */
export async function users(element) {
  const [mayList, mayRead, maySet, mayDelete, mayTest] = await may([["ACL", "USERS"], ["ACL", "GETUSER", ""], ["ACL", "SETUSER", ""], ["ACL", "DELUSER", ""], ["ACL", "DRYRUN", "", "PING"]]);
  if (!mayList || !mayRead) {
    fill(element, h("header", {}, h("h1", {}, "Users")), empty("You have no permission to see the users.", h("p", {}, "This page needs ", h("code", {}, "+acl|users +acl|getuser"), ".")));
    return;
  }
  const body = h("tbody");
  const warning = h("p", { class: "stale" }, "The user ", h("code", {}, "default"), " needs no password, so any client that can connect has its permissions.");

  /** @param {User | null} user */
  async function edit(user) {
    if (await editUser(user)) await draw();
  }

  /** @param {User} user */
  async function remove({ name }) {
    const isOwn = name === userName();
    const text = `${isOwn ? "You are logged in as this user. " : ""}Its connections are closed, and its access keys are revoked permanently.`;
    if (!(await confirmAction(`Delete the user ${show(name)}?`, "Delete", text))) return;
    await run("ACL", "DELUSER", name);
    if (isOwn) {
      logIn(null);
      location.reload();
      return;
    }
    notice(`Deleted the user ${show(name)}.`);
    await draw();
  }

  /** @param {User} user */
  const row = (user) => h("tr", {},
    h("th", { scope: "row", class: "word" }, h("span", { class: "data" }, show(user.name)), user.name === userName() && h("small", {}, "you")),
    h("td", {}, loginOf(user)), h("td", {}, permissionsOf(user)),
    h("td", { class: "tools" }, mayTest && actionButton("Test", () => testCommand(user), "quiet"), maySet && actionButton("Edit", () => edit(user), "quiet"),
      mayDelete && user.name !== "default" && actionButton("Delete", () => remove(user), "quiet")));

  async function draw() {
    const found = await readUsers();
    warning.hidden = !found.some(({ name, flags }) => name === "default" && flags.includes("on") && flags.includes("nopass"));
    fill(body, found.map(row));
  }

  fill(element, h("header", {}, h("div", { class: "row" }, h("h1", {}, "Users"), maySet && actionButton("New user", () => edit(null), "main")),
    h("p", { class: "details" }, "The same users and permissions apply in every protocol."), warning), tableOf("Users", ["User", "Login", "Permissions", ""], body));
  await draw();
}
