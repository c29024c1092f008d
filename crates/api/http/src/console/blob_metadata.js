// Shows the metadata of a blob, and edits its user-defined fields.

import { button, confirmAction, fill, h } from "./dom.js";
import { attempt, submitForm } from "./form.js";
import { show } from "./format.js";
import { run, runExact, ServerError } from "./server.js";

/** @import { Name } from "./blob_names.js" */

/** Properties that only the S3 API can interpret. */
const INTERNAL = new Set([":checksum", ":part-checksums"]);

/**
 * Reads the ETag and the fields. A name that begins with a colon is that of a property, such as a stored header.
 * @param {Name} bucket
 * @param {Name} file
 * @returns {Promise<{etag: string, fields: [string, Name][]}>}
 */
async function read(bucket, file) {
  const head = await runExact("BLOB", "HEAD", bucket, file);
  const flat = head[head.indexOf("meta", head.length - 2) + 1];
  return { etag: head[head.indexOf("etag") + 1], fields: Array.from({ length: flat.length / 2 }, (_, index) => [show(flat[2 * index]), flat[2 * index + 1]]) };
}

/**
 * @param {Name} bucket
 * @param {Name} file
 * @param {boolean} mayEdit
 */
export async function metadata(bucket, file, mayEdit) {
  const element = h("section", { class: "content", "aria-label": "Metadata" });

  /** @type {(name: string, value: string) => Promise<void>} */
  async function store(name, value) {
    await run("BLOB", "FIELD", bucket, file, name, value);
    await draw();
  }

  const add = () => submitForm({
    title: "Add a field",
    action: "Add",
    fields: [{ name: "name", label: "Name", required: true, note: "S3 clients receive it as x-amz-meta-NAME." }, { name: "value", label: "Value", required: true }],
  }, async ({ name, value }) => {
    // Clients receive the field as an HTTP header.
    if (!/^[\w.-]+$/.test(name)) throw new ServerError("A name consists of letters, digits, dots, hyphens and underscores.");
    if ((await read(bucket, file)).fields.some(([other]) => other === name.toLowerCase())) throw new ServerError("This field exists. Edit it instead.");
    await store(name, value);
  });

  /** @type {(name: string, value: Name) => unknown[]} */
  const tools = (name, value) => [
    typeof value === "string" && button("Edit", () => submitForm({ title: `Edit ${name}`, action: "Save", fields: [{ name: "value", label: "Value", required: true, value }] }, (values) => store(name, values.value)), "quiet"),
    button("Remove", async () => await confirmAction(`Remove the field ${name}?`, "Remove") && attempt(() => store(name, "")), "quiet"),
  ];

  /** @type {(name: unknown, value: unknown, buttons?: unknown) => HTMLElement} */
  const row = (name, value, buttons) => h("tr", {}, h("th", { scope: "row", class: "word" }, name), h("td", { class: "word data", colspan: buttons ? 1 : 2 }, value), buttons ? h("td", { class: "tools" }, buttons) : null);

  async function draw() {
    const { etag, fields } = await read(bucket, file);
    const rows = fields.filter(([name]) => !INTERNAL.has(name)).flatMap(([name, value]) => {
      if (name === ":tags") return [...new URLSearchParams(show(value))].map(([tag, text]) => row([h("span", { class: "tag" }, "tag"), " ", show(tag)], show(text)));
      return name.startsWith(":") ? row(h("span", { class: "soft" }, name.slice(1)), show(value)) : row(name, show(value), mayEdit && tools(name, value));
    });
    fill(element, h("div", { class: "buttons" }, h("h3", {}, "Metadata"), mayEdit && button("Add field", add, "quiet")),
      h("table", {}, h("tbody", {}, row(h("span", { class: "soft" }, "ETag"), etag), rows)));
  }

  await draw();
  return element;
}
