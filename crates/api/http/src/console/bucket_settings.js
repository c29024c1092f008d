// The settings of a bucket: its policy (bucket_policy.js) and its lifecycle rules (bucket_lifecycle.js).

import { lifecycleSection } from "./bucket_lifecycle.js";
import { policySection } from "./bucket_policy.js";
import { fill, h } from "./dom.js";
import { pathOf, show } from "./format.js";

/**
 * Shows the page.
 * @param {HTMLElement} element
 * @param {import("./names.js").Bytes} bucket
 */
export async function bucketSettings(element, bucket) {
  const sections = await Promise.all([policySection(bucket), lifecycleSection(bucket)]);
  fill(element, h("header", {}, h("a", { href: `#/blobs/${pathOf(bucket)}` }, "Back to the files"), h("h1", { class: "data" }, show(bucket))), sections);
}
