// The Blobs page: buckets, the files in them, and a preview.
//
//   #/blobs/BUCKET/PREFIX        a folder      blob_listing.js, blob_selection.js, blob_transfer.js
//   #/blobs/BUCKET/PREFIX/NAME   one file      blob_metadata.js, blob_share.js, blob_history.js
//   #/blobs//keys                access keys   blob_access_keys.js
//   #/blobs//settings/BUCKET     settings      bucket_settings.js

import { accessKeys, blobsHeader } from "./blob_access_keys.js";
import { history } from "./blob_history.js";
import { listing } from "./blob_listing.js";
import { metadata } from "./blob_metadata.js";
import { foldersOf, hasUrl, joinName, urlOf, withoutPrefix } from "./blob_names.js";
import { selection } from "./blob_selection.js";
import { share } from "./blob_share.js";
import { save, upload, uploads } from "./blob_transfer.js";
import { bucketSettings } from "./bucket_settings.js";
import { button, confirmAction, empty, fill, h } from "./dom.js";
import { attempt, submitForm, tableOf } from "./form.js";
import { count, moment, pathOf, show, size, decodePath } from "./format.js";
import { known, pagedList } from "./paging.js";
import { all, may, ServerError, request, run } from "./server.js";

/** Larger files are not shown; they can still be saved. */
const PREVIEW = { image: 32 << 20, text: 64 << 10 };
/** Image types that cannot contain scripts. */
const RASTER_IMAGE = /^image\/(avif|bmp|gif|jpeg|png|webp)$/;
/** A search begins when the user has not typed for this long. */
const TYPING_MS = 150;

export async function blobs(element, [bucket, prefix, name], signal) {
  if (!bucket && prefix === "settings" && name) return bucketSettings(element, decodePath(name));
  if (!bucket) return prefix === "keys" ? accessKeys(element) : buckets(element, signal);
  return files(element, decodePath(bucket), decodePath(prefix ?? ""), name && decodePath(name), signal);
}

async function buckets(element, signal) {
  const [names, [mayCreate, mayListKeys]] = await Promise.all([run("BLOB", "BUCKETS"), may([["BLOB", "CREATE", "a"], ["ACCESSKEY", "LIST"]])]);
  const create = () => submitForm({ title: "New bucket", action: "Create", fields: [{ name: "name", label: "Name", required: true, note: "Lowercase letters, digits, dots and hyphens." }] }, async ({ name }) => {
    await run("BLOB", "CREATE", name);
    location.hash = `#/blobs/${pathOf(name)}`;
  });
  const body = h("tbody");
  const list = pagedList(tableOf("Buckets", ["Bucket", "Files#", "Size#", "Created#"], body), body, {
    read: known(names),
    rows: async (page) => (await all(page.map((name) => ["BLOB", "STAT", name]))).map((stat, index) => h("tr", {},
      h("th", { scope: "row", class: "word" }, h("a", { class: "data", href: `#/blobs/${pathOf(page[index])}` }, show(page[index]))),
      // A user may be able to read only a part of a bucket.
      (stat instanceof ServerError ? ["", "", ""] : [count(stat.blobs), size(stat.bytes), moment(stat.time)]).map((text) => h("td", { class: "number" }, text)))),
    none: empty("There are no buckets.", h("p", {}, "A bucket holds files of any size. Press “New bucket”, or create one with curl:"), h("pre", {}, "curl -X PUT localhost:8080/v1/blobs/photos\ncurl -T cat.jpg localhost:8080/v1/blobs/photos/cat.jpg")),
  }, signal);
  fill(element, blobsHeader("buckets", mayListKeys, mayCreate && button("New bucket", create, "main")), list.element);
  await list.ready;
}

async function files(element, bucket, prefix, name, signal) {
  const here = `#/blobs/${pathOf(bucket)}`;
  const back = `${here}/${pathOf(prefix)}`;
  const sample = joinName(prefix, "a");
  const [mayPut, mayDelete, mayDrop, mayReadConfig] = await may([["BLOB", "PUT", bucket, sample, ""], ["BLOB", "DEL", bucket, sample], ["BLOB", "DROP", bucket], ["BLOB", "GETCONFIG", bucket, "POLICY"]]);
  const [stat, listed] = await all([["BLOB", "STAT", bucket], ["BLOB", "VERSIONS", bucket, prefix, "COUNT", 1]]);
  // A user who can read only a part of the bucket may not be able to ask whether it has versioning.
  const hasHistory = !(listed instanceof ServerError) && (stat instanceof ServerError || "versions" in stat);
  const deleted = h("input", { type: "checkbox", onchange: drawList });
  const found = h("div", { class: "content" });
  const detail = h("section", { class: "detail" });
  const input = h("input", { type: "file", multiple: true, hidden: true, onchange: () => {
    send([...input.files]);
    // Otherwise the same file could not be chosen again.
    input.value = "";
  } });
  let [typing, opened, search] = [null, name, new AbortController()];
  const find = h("input", { type: "search", "aria-label": "Find files", placeholder: prefix ? "Search this folder" : "Search this bucket", spellcheck: "false", autocapitalize: "none", oninput: () => {
    clearTimeout(typing);
    typing = setTimeout(drawList, TYPING_MS);
  } });
  const folders = foldersOf(prefix);

  fill(element,
    h("header", { class: "row" }, h("h1", { class: "data" }, show(bucket)), mayPut && [button("Upload files", () => input.click(), "main"), input],
      mayReadConfig && h("a", { class: "button", href: `#/blobs//settings/${pathOf(bucket)}` }, "Policy and lifecycle"),
      mayDrop && button("Delete bucket", dropBucket, "careful")),
    h("div", { class: "panes" },
      h("section", { class: "list drop" }, h("nav", { class: "trail", "aria-label": "Folder" }, h("a", { href: "#/blobs" }, "All buckets"), h("a", { class: "data", href: here }, show(bucket)),
        folders.map((folder, index) => h("a", { class: "data", href: `${here}/${pathOf(folder)}` }, show(withoutPrefix(folder, folders[index - 1] ?? ""))))), find,
        hasHistory && h("div", { class: "checks" }, h("label", {}, deleted, "Show deleted files")), uploads, found),
      detail));

  async function dropBucket() {
    if (await confirmAction(`Delete the bucket ${show(bucket)}?`, "Delete", "Only an empty bucket can be deleted.") && await attempt(() => run("BLOB", "DROP", bucket))) location.hash = "#/blobs";
  }

  const addressOf = (file) => `${back}/${pathOf(file)}`;

  function drawList() {
    search.abort();
    search = new AbortController();
    const body = h("tbody");
    const chosen = selection(bucket, mayDelete, signal, refresh);
    const row = (entry) => h("tr", { class: entry.isFolder && "group" }, h("td", { class: "check" }, chosen.box(entry)),
      // S3 clients store an empty file with the name of its folder.
      h("th", { scope: "row" }, h("a", { class: "data", href: entry.isFolder ? `${here}/${pathOf(entry.name)}` : addressOf(entry.name), "aria-current": !entry.isFolder && Boolean(opened) && pathOf(entry.name) === pathOf(opened) }, show(withoutPrefix(entry.name, prefix)) || show(entry.name))),
      h("td", { class: "number" }, !entry.isFolder && (entry.isDeleted ? "deleted" : size(entry.size))), h("td", { class: "number" }, !entry.isFolder && moment(entry.time)));
    const table = tableOf("Files", ["Name", "Size#", "Modified#"], body);
    table.className = "keys-found";
    table.rows[0].prepend(h("th", { class: "check" }, chosen.every));
    const list = pagedList(table, body, {
      ...listing(bucket, prefix, find.value, deleted.checked),
      rows: (entries) => entries.map(row),
      none: find.value ? empty("No matching files.") : empty(prefix ? "This folder is empty." : "This bucket is empty.", mayPut && h("p", {}, "Drop files here to upload them.")),
    }, AbortSignal.any([signal, search.signal]));
    fill(found, list.element, chosen.bar);
    return list.ready;
  }

  const refresh = () => Promise.all([drawList(), open(opened)]);

  async function send(chosen) {
    await attempt(() => upload(bucket, prefix, chosen));
    // The user may have left this page, and opened it again.
    dispatchEvent(new Event("uploaded"));
  }
  addEventListener("uploaded", refresh, { signal });

  if (mayPut) {
    element.addEventListener("dragover", (event) => { event.preventDefault(); element.classList.add("dropping"); });
    element.addEventListener("dragleave", (event) => { if (!element.contains(event.relatedTarget)) element.classList.remove("dropping"); });
    element.addEventListener("drop", (event) => { event.preventDefault(); element.classList.remove("dropping"); send([...event.dataTransfer.files]); });
  }

  async function open(file) {
    opened = file;
    element.classList.toggle("has-key", Boolean(file));
    for (const link of found.querySelectorAll("tbody a")) link.toggleAttribute("aria-current", Boolean(file) && link.getAttribute("href") === addressOf(file));
    if (!file) {
      fill(detail, mayPut && h("p", { class: "soft" }, "Choose a file to see it. To upload files, drop them anywhere on this page."));
      return;
    }
    const parts = await describe({ bucket, file, back, signal, onDelete: drawList });
    const versions = hasHistory && await history(bucket, file, signal, refresh);
    // The user may have chosen another file meanwhile.
    if (opened === file) fill(detail, h("a", { class: "back", href: back }, "Back to the list"), h("h2", { class: "data name" }, show(file)), parts, versions);
  }

  await refresh();
  return async ([otherBucket = "", otherPrefix = "", file]) => {
    const isSame = (path, value) => pathOf(decodePath(path)) === pathOf(value);
    return isSame(otherBucket, bucket) && isSame(otherPrefix, prefix) && open(file && decodePath(file));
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

/** The elements that describe a file, or say why that is not possible. */
async function describe({ bucket, file, back, signal, onDelete }) {
  try {
    const [head, [mayDelete, mayEdit]] = await Promise.all([run("BLOB", "HEAD", bucket, file), may([["BLOB", "DEL", bucket, file], ["BLOB", "FIELD", bucket, file, "a", "a"]])]);
    const [content, link] = [h("div", { class: "content" }), h("div", { class: "content link" })];
    const remove = async () => {
      if (await confirmAction(`Delete ${show(file)}?`, "Delete", "Without versioning, this cannot be undone.") && await attempt(() => run("BLOB", "DEL", bucket, file))) {
        location.hash = back;
        onDelete();
      }
    };
    if (hasUrl(file)) attempt(() => preview(content, urlOf(bucket, file), file, head, signal));
    else fill(content, h("p", { class: "soft" }, "A browser cannot request a file with this name."));
    return [
      h("p", { class: "facts" }, h("span", {}, size(head.size)), h("span", {}, show(head.type) || "no type"), h("span", {}, `modified ${moment(head.time)}`),
        head.retention && h("span", {}, `retained until ${moment(head["retain-until"])}`), head.hold === "ON" && h("span", {}, "legal hold")),
      h("div", { class: "buttons actions" }, hasUrl(file) && [button("Save", () => attempt(() => save(bucket, file))), button("Share", () => attempt(() => share(link, bucket, file)))],
        mayDelete && button("Delete", remove, "careful")),
      link, await metadata(bucket, file, mayEdit), content,
    ];
  } catch (error) {
    if (!(error instanceof ServerError)) throw error;
    return error.code === "NOBLOB" ? empty("This file does not exist.") : h("p", { class: "wrong" }, error.message);
  }
}

async function preview(content, url, file, head, signal) {
  const type = show(head.type);
  if (type.startsWith("image/") && head.size <= PREVIEW.image) {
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
