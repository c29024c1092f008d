// Blobs: buckets, the files in them, upload by dropping files, and a preview.

import { showDialog, button, empty, fill, h, notice } from "./dom.js";
import { count, moment, pathOf, show, size, decodePath } from "./format.js";
import { all, isLoggedIn, may, ServerError, request, run } from "./server.js";

const PAGE = 200;
/** Larger files are not shown; they can still be saved. */
const PREVIEW = { image: 32 << 20, text: 64 << 10 };
/** Image types that cannot contain scripts. */
const RASTER_IMAGE = /^image\/(avif|bmp|gif|jpeg|png|webp)$/;

export async function blobs(element, [bucket, prefix, name], signal) {
  if (!bucket) return buckets(element);
  return files(element, decodePath(bucket), decodePath(prefix ?? ""), name && decodePath(name), signal);
}

async function buckets(element) {
  const names = await run("BLOB", "BUCKETS");
  const stats = await all(names.map((name) => ["BLOB", "STAT", name]));
  const [mayCreate] = await may([["BLOB", "CREATE", "a"]]);
  async function create() {
    const values = await showDialog({ title: "New bucket", action: "Create", fields: [{ name: "name", label: "Name", required: true, note: "Lowercase letters, digits, dots and hyphens." }] });
    if (!values) return;
    await act(() => run("BLOB", "CREATE", values.name)) && (location.hash = `#/blobs/${pathOf(values.name)}`);
  }
  fill(element, h("header", { class: "row" }, h("h1", {}, "Blobs"), mayCreate && button("New bucket", create, "main")),
    names.length === 0
      ? empty("There are no buckets.", h("p", {}, "A bucket holds files of any size. Press “New bucket”, or create one with curl:"), h("pre", {}, "curl -X PUT localhost:8080/v1/blobs/photos\ncurl -T cat.jpg localhost:8080/v1/blobs/photos/cat.jpg"))
      : h("table", {}, h("thead", {}, h("tr", {}, h("th", {}, "Bucket"), h("th", { class: "number" }, "Files"), h("th", { class: "number" }, "Size"), h("th", { class: "number" }, "Created"))),
        h("tbody", {}, names.map((name, index) => {
          const stat = stats[index] instanceof ServerError ? {} : stats[index];
          return h("tr", {}, h("th", { scope: "row" }, h("a", { class: "data", href: `#/blobs/${pathOf(name)}` }, show(name))),
            h("td", { class: "number" }, count(stat.blobs ?? 0)), h("td", { class: "number" }, size(stat.bytes ?? 0)), h("td", { class: "number" }, stat.time ? moment(stat.time) : ""));
        }))));
}

/** Runs a task and says why it failed. Returns whether it was done. */
async function act(task) {
  try {
    await task();
    return true;
  } catch (error) {
    if (!(error instanceof ServerError)) throw error;
    notice(error.message, "wrong");
    return false;
  }
}

const urlOf = (bucket, name) => `/v1/blobs/${pathOf(bucket)}/${pathOf(name)}`;

async function files(element, bucket, prefix, name, signal) {
  const here = `#/blobs/${pathOf(bucket)}`;
  const [mayPut, mayDelete] = await may([["BLOB", "PUT", bucket, `${prefix}a`, ""], ["BLOB", "DEL", bucket, `${prefix}a`]]);
  const body = h("tbody");
  const foot = h("div", { class: "foot" });
  const none = h("div");
  const progress = h("div", { class: "uploads", role: "status" });
  const detail = h("section", { class: "detail" });
  const input = h("input", { type: "file", multiple: true, hidden: true, onchange: () => upload(input.files) });
  const steps = [...prefix.matchAll(/[^/]*\//g)];
  const table = h("table", { class: "keys-found" }, h("thead", {}, h("tr", {}, h("th", {}, "Name"), h("th", { class: "number" }, "Size"), h("th", { class: "number" }, "Modified"))), body);

  fill(element,
    h("header", { class: "row" }, h("h1", { class: "data" }, show(bucket)), mayPut && [button("Upload files", () => input.click(), "main"), input],
      mayDelete && button("Delete bucket", dropBucket, "careful")),
    h("div", { class: "panes" },
      h("section", { class: "list drop" }, h("nav", { class: "trail", "aria-label": "Folder" }, h("a", { href: "#/blobs" }, "All buckets"), h("a", { class: "data", href: here }, show(bucket)),
        steps.map((step) => h("a", { class: "data", href: `${here}/${pathOf(prefix.slice(0, step.index + step[0].length))}` }, step[0]))), progress, table, none, foot),
      detail));

  async function dropBucket() {
    if (await showDialog({ title: `Delete the bucket ${show(bucket)}?`, text: "Only an empty bucket can be deleted.", action: "Delete", kind: "danger" }) && await act(() => run("BLOB", "DROP", bucket))) location.hash = "#/blobs";
  }

  async function page(after) {
    const [found, folders, next] = await run("BLOB", "LIST", bucket, prefix, "DELIMITER", "/", ...(after ? ["AFTER", after] : []), "COUNT", PAGE);
    body.append(...folders.map((folder) => h("tr", { class: "group" }, h("th", { scope: "row" }, h("a", { class: "data", href: `${here}/${pathOf(folder)}` }, show(folder).slice(show(prefix).length))), h("td"), h("td"))));
    body.append(...found.map(([file, bytes, , time]) => {
      const link = h("a", { class: "data", href: `${here}/${pathOf(prefix)}/${pathOf(file)}` }, show(file).slice(show(prefix).length));
      link.file = pathOf(file);
      return h("tr", {}, h("th", { scope: "row" }, link), h("td", { class: "number" }, size(bytes)), h("td", { class: "number" }, moment(time)));
    }));
    fill(foot, next && button("Show more", () => page(next)));
    table.hidden = body.children.length === 0;
    fill(none, table.hidden && empty(prefix ? "This folder is empty." : "This bucket is empty.", mayPut && h("p", {}, "Drop files here to upload them.")));
  }

  async function again() {
    body.replaceChildren();
    await page();
  }

  async function upload(chosen) {
    for (const file of chosen) {
      const bar = h("progress", { max: Math.max(file.size, 1), value: 0 });
      const line = h("p", {}, h("span", { class: "data" }, file.name), bar);
      progress.append(line);
      await act(() => request(urlOf(bucket, prefix + file.name), { method: "PUT", body: file, headers: file.type ? { "content-type": file.type } : {}, signal })) && notice(`Uploaded ${file.name}.`);
      line.remove();
    }
    await again();
  }

  if (mayPut) {
    element.addEventListener("dragover", (event) => { event.preventDefault(); element.classList.add("dropping"); });
    element.addEventListener("dragleave", (event) => { if (!element.contains(event.relatedTarget)) element.classList.remove("dropping"); });
    element.addEventListener("drop", (event) => { event.preventDefault(); element.classList.remove("dropping"); upload(event.dataTransfer.files); });
  }

  async function open(file) {
    element.classList.toggle("has-key", Boolean(file));
    for (const link of body.querySelectorAll("a")) link.toggleAttribute("aria-current", file !== undefined && link.file === pathOf(file));
    if (file) await preview(detail, { bucket, file, back: `${here}/${pathOf(prefix)}`, mayDelete, signal, again });
    else fill(detail, mayPut && h("p", { class: "soft" }, "Choose a file to see it. To upload files, drop them anywhere on this page."));
  }

  await page();
  await open(name);
  return async ([otherBucket, otherPrefix = "", file]) => {
    return decodePath(otherBucket ?? "") === bucket && decodePath(otherPrefix) === prefix && open(file && decodePath(file));
  };
}

/**
 * Returns a URL for an image preview. A `blob:` URL has the console's origin, so an SVG that the user opens in a new tab
 * could run scripts with the user's login. A `data:` URL has no origin. Raster images keep `blob:`, because browsers
 * do not open large `data:` URLs in a tab.
 */
async function imageUrl(image, signal) {
  if (RASTER_IMAGE.test(image.type)) {
    const address = URL.createObjectURL(image);
    signal.addEventListener("abort", () => URL.revokeObjectURL(address));
    return address;
  }
  return new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(reader.result);
    reader.onerror = () => reject(reader.error);
    reader.readAsDataURL(image);
  });
}

async function preview(element, { bucket, file, back, mayDelete, signal, again }) {
  const head = await run("BLOB", "HEAD", bucket, file).catch((error) => error);
  const closing = h("a", { class: "back", href: back }, "Back to the list");
  const title = h("h2", { class: "data name" }, show(file));
  if (head === null || head instanceof ServerError) {
    fill(element, closing, title, empty("This file does not exist."));
    return;
  }
  const url = urlOf(bucket, file);
  const content = h("div", { class: "content" });
  // A link cannot send the login, so a file is fetched first if there is one.
  const save = isLoggedIn()
    ? button("Save", async () => {
      const data = await (await request(url)).blob();
      // Without its stored type, the file cannot be opened as a document on the console's origin.
      const address = URL.createObjectURL(new Blob([data], { type: "application/octet-stream" }));
      h("a", { href: address, download: show(file).split("/").pop() }).click();
      setTimeout(() => URL.revokeObjectURL(address), 60000);
    })
    : h("a", { class: "button", href: url, download: show(file).split("/").pop() }, "Save");
  fill(element, closing, title, h("p", { class: "facts" }, h("span", {}, size(head.size)), h("span", {}, head.type || "no type"), h("span", {}, `modified ${moment(head.time)}`)),
    h("div", { class: "buttons actions" }, save, mayDelete && button("Delete", async () => {
      if (await showDialog({ title: `Delete ${show(file)}?`, text: "This cannot be undone.", action: "Delete", kind: "danger" }) && await act(() => run("BLOB", "DEL", bucket, file))) {
        location.hash = back;
        again();
      }
    }, "careful")), content);

  if (head.type.startsWith("image/") && head.size <= PREVIEW.image) {
    const address = await imageUrl(await (await request(url, { signal })).blob(), signal);
    const picture = h("img", { src: address, alt: `Preview of ${show(file)}`, onerror: () => fill(content, h("p", { class: "soft" }, "This image cannot be shown.")) });
    fill(content, picture);
    return;
  }
  const bytes = head.size === 0 ? new Uint8Array() : new Uint8Array(await (await request(url, { headers: { range: `bytes=0-${PREVIEW.text - 1}` }, signal })).arrayBuffer());
  if (bytes.some((byte) => byte === 0)) {
    fill(content, h("p", { class: "soft" }, "No preview is available for this file type."));
    return;
  }
  fill(content, h("pre", { tabindex: 0, "aria-label": "Beginning of the file" }, new TextDecoder().decode(bytes)), head.size > bytes.length && h("p", { class: "soft" }, `Showing the first ${size(bytes.length)}.`));
}
