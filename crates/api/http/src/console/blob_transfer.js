// Uploads files with progress, and saves blobs. An upload continues while the user visits other pages of the console.

import { joinName, urlOf } from "./blob_names.js";
import { button, confirmAction, h, notice, showDialog } from "./dom.js";
import { attempt } from "./form.js";
import { show, size, some } from "./format.js";
import { all, isLoggedIn, located, request, ServerError, withLogin } from "./server.js";

/** @import { Name } from "./blob_names.js" */

const PRECONDITION_FAILED = 412;
/** Names that a question lists. */
const NAMES_SHOWN = 5;

/** The running uploads. Each page of a bucket shows this element. */
export const uploads = h("div", { class: "uploads" });

/**
 * Sends a file. `fetch` cannot report the progress of a request body.
 * @param {string} url
 * @param {File} file
 * @param {boolean} mayReplace
 * @param {(bytes: number) => void} onProgress
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
function put(url, file, mayReplace, onProgress, signal) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const sender = new XMLHttpRequest();
    sender.open("PUT", located(url));
    sender.responseType = "json";
    for (const [name, value] of Object.entries(withLogin(mayReplace ? {} : { "if-none-match": "*" }))) sender.setRequestHeader(name, value);
    sender.upload.onprogress = (event) => onProgress(event.loaded);
    sender.onload = () => (sender.status < 300 ? resolve() : reject(new ServerError(sender.response?.error ?? `The server returned status ${sender.status}.`, sender.status)));
    sender.onerror = () => reject(new ServerError(`Could not upload ${file.name}: it cannot be read, or the connection broke.`));
    sender.onabort = () => reject(signal.reason);
    signal.addEventListener("abort", () => sender.abort());
    sender.send(file);
  });
}

/**
 * Asks what to do with files whose names exist.
 * @param {File[]} existing
 * @param {number} total The number of chosen files.
 * @returns {Promise<string | undefined>} "replace" or "skip". Undefined cancels the whole upload.
 */
async function askAbout(existing, total) {
  const names = existing.slice(0, NAMES_SHOWN).map((file) => file.name).join(", ") + (existing.length > NAMES_SHOWN ? " …" : "");
  const title = `Replace ${existing.length === 1 ? names : some(existing.length, "file")}?`;
  const text = `${existing.length === 1 ? "A file with this name exists" : `These files exist: ${names}`}. Without versioning, replacing cannot be undone.`;
  if (existing.length === total) return await confirmAction(title, "Replace", text) ? "replace" : undefined;
  const options = [["skip", "Keep them, and upload the others"], ["replace", "Replace them"]];
  return (await showDialog({ title, text, action: "Upload", fields: [{ name: "existing", label: "Existing files", options }] }))?.existing;
}

/**
 * Adds a progress bar for a file, and returns the function that uploads it.
 * @param {string} url
 * @param {File} file
 * @param {boolean} mayReplace
 */
function prepare(url, file, mayReplace) {
  const cancel = new AbortController();
  const bar = h("progress", { max: Math.max(file.size, 1), value: 0, "aria-label": `Upload of ${file.name}` });
  const sent = h("small", {}, "waiting");
  const line = h("p", {}, h("span", { class: "data" }, file.name), bar, sent, button("Cancel upload", () => { cancel.abort(); line.remove(); }, "quiet"));
  uploads.append(line);
  const onProgress = (/** @type {number} */ bytes) => {
    bar.value = bytes;
    sent.textContent = `${size(bytes)} of ${size(file.size)}`;
  };
  return async () => {
    try {
      await put(url, file, mayReplace, onProgress, cancel.signal);
      return true;
    } catch (error) {
      if (!(error instanceof ServerError) || error.status !== PRECONDITION_FAILED) throw error;
      // Another client has created it since the check.
      if (!await askAbout([file], 1)) return false;
      await put(url, file, true, onProgress, cancel.signal);
      return true;
    } finally {
      line.remove();
    }
  };
}

/**
 * Uploads files into a folder, one after the other. No blob is replaced without the user's consent.
 * @param {Name} bucket
 * @param {Name} prefix
 * @param {File[]} files
 */
export async function upload(bucket, prefix, files) {
  const checks = await all(files.map((file) => ["BLOB", "CHECK", bucket, joinName(prefix, file.name), "IFNONEMATCH", "*"]));
  const refusal = checks.find((reply) => reply instanceof ServerError && reply.code !== "PRECONDITION");
  if (refusal) throw refusal;
  const existing = new Set(files.filter((_, index) => checks[index] instanceof ServerError));
  const choice = existing.size > 0 ? await askAbout([...existing], files.length) : "skip";
  if (!choice) return;
  const wanted = files.filter((file) => choice === "replace" || !existing.has(file));
  const tasks = wanted.map((file) => prepare(urlOf(bucket, joinName(prefix, file.name)), file, existing.has(file)));
  /** @type {string[]} */
  const done = [];
  for (const [index, task] of tasks.entries()) await attempt(async () => await task() && done.push(wanted[index].name));
  if (done.length > 0) notice(`Uploaded ${done.length === 1 ? done[0] : some(done.length, "file")}.`);
}

/**
 * Lets the browser save a blob. A link cannot send the login, so with a login the blob is fetched first.
 * @param {Name} bucket
 * @param {Name} name
 * @param {string} [version]
 */
export async function save(bucket, name, version) {
  const path = urlOf(bucket, name, version);
  let href = located(path);
  if (isLoggedIn()) {
    // Without its stored type, the file cannot be opened as a document on the console's origin.
    href = URL.createObjectURL(new Blob([await (await request(path)).blob()], { type: "application/octet-stream" }));
    setTimeout(() => URL.revokeObjectURL(href), 60000);
  }
  h("a", { href, download: show(name).split("/").pop() }).click();
}
