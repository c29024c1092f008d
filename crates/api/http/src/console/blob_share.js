// Creates share links: presigned S3 URLs, which the server signs with an access key of the user.

import { button, fill, h, notice } from "./dom.js";
import { submitForm } from "./form.js";
import { moment, pathOf, show } from "./format.js";
import { all, request, ServerError } from "./server.js";

/** @import { Name } from "./blob_names.js" */

/** The address that the user has entered last, if it is not the default. */
const KEPT = "larder-s3-endpoint";
const VALIDITIES = [["1h", "1 hour"], ["1d", "1 day"], ["7d", "7 days"]];

/** The S3 address of this node. Empty if it has none, or if the user may not read its settings. */
export async function ownEndpoint() {
  const [ports] = await all([["CONFIG", "GET", "s3-tls-port", "s3-port"]]);
  if (ports instanceof ServerError) return "";
  const [tls, plain] = [Number(ports["s3-tls-port"]), Number(ports["s3-port"])];
  return tls > 0 || plain > 0 ? `${tls > 0 ? "https" : "http"}://${location.hostname}:${tls || plain}` : "";
}

/**
 * A text with a button that copies it.
 * @param {string} label
 * @param {string} text
 */
export function copyable(label, text) {
  const input = h("input", { class: "data", readonly: true, value: text, onfocus: () => input.select() });
  async function copy() {
    input.select();
    // Over plain HTTP, browsers offer `navigator.clipboard` only for localhost.
    const isCopied = await navigator.clipboard?.writeText(text).then(() => true, () => false) || document.execCommand("copy");
    notice(isCopied ? "Copied." : "The browser refuses to copy. The text is selected.", isCopied ? "" : "wrong");
  }
  const copier = button("Copy", copy);
  copier.ariaLabel = `Copy: ${label}`;
  return h("div", { class: "copyable" }, h("label", {}, h("span", {}, label), input), copier);
}

/**
 * Asks for the validity of a link, and shows the link in `element`.
 * @param {HTMLElement} element
 * @param {Name} bucket
 * @param {Name} file
 */
export async function share(element, bucket, file) {
  const own = await ownEndpoint();
  const fields = [
    { name: "expires", label: "Valid for", options: VALIDITIES },
    { name: "endpoint", label: "S3 address", value: localStorage.getItem(KEPT) ?? own, placeholder: "This server's S3 port", note: "The S3 API as the recipient reaches it." },
  ];
  await submitForm({ title: `Share ${show(file)}`, text: "Anyone with the link can download the file without logging in.", fields, action: "Create link" }, async (values) => {
    const endpoint = values.endpoint.trim() || own;
    const query = new URLSearchParams({ expires: values.expires, ...(endpoint && { endpoint }) });
    const link = await (await request(`/v1/share/${pathOf(bucket)}/${pathOf(file)}?${query}`, { method: "POST" })).json();
    if (endpoint === own) localStorage.removeItem(KEPT);
    else localStorage.setItem(KEPT, endpoint);
    fill(element, copyable("Share link", link.url), h("small", {}, `Valid until ${moment(link.expires)}. To revoke it, delete the access key `, h("span", { class: "data" }, link.key), "."));
  });
}
