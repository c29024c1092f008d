// Lists, creates and deletes the access keys of the S3 API. A secret is shown once, when its key is created.

import { copyable, ownEndpoint } from "./blob_share.js";
import { button, confirmAction, empty, fill, h } from "./dom.js";
import { attempt, submitForm } from "./form.js";
import { moment, show } from "./format.js";
import { liveList, stackedTable } from "./paging.js";
import { all, may, run, userName } from "./server.js";

/** @typedef {[string, string, number]} AccessKey Its ID, its user, and when it was created. */

/**
 * The header of the Blobs page.
 * @param {"buckets" | "keys"} current
 * @param {boolean} mayListKeys
 * @param {unknown} control
 */
export function blobsHeader(current, mayListKeys, control) {
  return h("header", {}, h("div", { class: "row" }, h("h1", {}, "Blobs"), control),
    mayListKeys && h("nav", { class: "sections", "aria-label": "Sections" },
      h("a", { href: "#/blobs", "aria-current": current === "buckets" && "page" }, "Buckets"),
      h("a", { href: "#/blobs//keys", "aria-current": current === "keys" && "page" }, "Access keys")));
}

/**
 * The section "Access keys".
 * @param {HTMLElement} element
 */
export async function accessKeys(element) {
  const [[mayAdd, mayDelete], endpoint] = await Promise.all([may([["ACCESSKEY", "ADD", "a"], ["ACCESSKEY", "DEL", "a"]]), ownEndpoint()]);
  const body = h("tbody");
  const table = stackedTable("Access keys", ["Access key ID", "User", "Created#", ""], body);
  const created = h("section", { class: "created content", "aria-label": "New access key", hidden: true });
  const none = empty("There are no access keys.", h("p", {}, "S3 clients and share links need one. It has the permissions of its user."));
  const rows = liveList(body, (/** @type {AccessKey} */ [id]) => id, ([id, user, time]) => h("tr", {},
    h("th", { scope: "row", class: "word data" }, id), h("td", { class: "word", "data-label": "user" }, show(user)), h("td", { class: "number", "data-label": "created" }, moment(time)),
    h("td", { class: "tools" }, mayDelete && button("Delete", () => remove(id), "quiet"))));

  async function draw() {
    /** @type {AccessKey[]} */
    const keys = await run("ACCESSKEY", "LIST");
    rows.draw(keys.sort((one, other) => other[2] - one[2]));
    [table.hidden, none.hidden] = [keys.length === 0, keys.length > 0];
  }

  /** @param {string} id */
  async function remove(id) {
    if (!await confirmAction(`Delete the access key ${id}?`, "Delete", "Clients and share links that use it stop working. This cannot be undone.")) return;
    await attempt(async () => {
      await run("ACCESSKEY", "DEL", id);
      if (created.dataset.id === id) created.hidden = true;
      await draw();
    });
  }

  async function add() {
    const [users] = await all([["ACL", "USERS"]]);
    const options = Array.isArray(users) ? users.filter((user) => typeof user === "string").map((user) => [user, show(user)]) : undefined;
    const fields = [{ name: "user", label: "User", required: true, value: userName(), options, note: "The key has the permissions of this user." }];
    const isAdded = await submitForm({ title: "New access key", fields, action: "Create" }, async ({ user }) => {
      const [id, secret] = await run("ACCESSKEY", "ADD", user);
      fill(created, h("p", {}, h("strong", {}, "Copy the secret now."), " The console does not show it again."),
        copyable("Access key ID", id), copyable("Secret access key", secret));
      [created.hidden, created.dataset.id] = [false, id];
    });
    if (isAdded) await draw();
  }

  await draw();
  fill(element, blobsHeader("keys", true, mayAdd && button("New access key", () => attempt(add), "main")), created,
    h("section", { class: "content" }, endpoint && h("p", { class: "details" }, "The S3 API is at ", h("span", { class: "data" }, endpoint), "."),
      h("div", { class: "scroll" }, table), none, rows.foot));
}
