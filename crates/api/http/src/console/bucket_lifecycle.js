// Shows the lifecycle rules of a bucket, and edits them: a rule by prefix and age in a form, and any other as JSON.

import { documentSection, editJson, itemsOf } from "./bucket_document.js";
import { confirmAction, h } from "./dom.js";
import { actionButton, submitForm } from "./form.js";
import { count, show, size, some } from "./format.js";
import { stackedTable } from "./paging.js";
import { ServerError } from "./server.js";

/**
 * @import { Stored } from "./bucket_document.js"
 * @typedef {{Key: string, Value?: string}} Tag
 * @typedef {{Prefix?: string, Tag?: Tag, Tags?: Tag[], ObjectSizeGreaterThan?: number, ObjectSizeLessThan?: number, And?: Filter}} Filter
 * @typedef {object} Rule
 * @property {string} [ID]
 * @property {string} Status
 * @property {string} [Prefix]
 * @property {Filter} [Filter]
 * @property {{Days?: number, Date?: string, ExpiredObjectDeleteMarker?: boolean}} [Expiration]
 * @property {{NoncurrentDays?: number, NewerNoncurrentVersions?: number}} [NoncurrentVersionExpiration]
 * @property {{DaysAfterInitiation: number}} [AbortIncompleteMultipartUpload]
 */

/** @type {(object: object | undefined, ...names: string[]) => boolean} */
const hasOnly = (object, ...names) => Object.keys(object ?? {}).every((name) => names.includes(name));

/**
 * Whether the form can show all of a rule. Saving any other rule from the form would drop conditions, and so delete more files.
 * @param {Rule} rule
 */
const fitsForm = (rule) => hasOnly(rule, "ID", "Status", "Filter", "Expiration", "AbortIncompleteMultipartUpload")
  && hasOnly(rule.Filter, "Prefix") && hasOnly(rule.Expiration, "Days") && !/[\r\n]/.test(rule.Filter?.Prefix ?? "");

/**
 * @param {Filter | undefined} filter
 * @returns {string[]}
 */
function conditionsOf(filter) {
  if (!filter) return [];
  const { Prefix: prefix, ObjectSizeGreaterThan: least, ObjectSizeLessThan: most } = filter;
  const tags = [...itemsOf(filter.Tag), ...itemsOf(filter.Tags)].map((tag) => `tag ${tag.Key}=${tag.Value ?? ""}`);
  return [prefix ? `prefix ${prefix}` : "", ...tags, typeof least === "number" ? `larger than ${size(least)}` : "", most ? `smaller than ${size(most)}` : "", ...conditionsOf(filter.And)].filter(Boolean);
}

/** @param {Rule} rule */
function actionsOf({ Expiration: expiration, NoncurrentVersionExpiration: earlier, AbortIncompleteMultipartUpload: abort }) {
  const age = earlier?.NoncurrentDays ? ` after ${some(earlier.NoncurrentDays, "day")}` : "";
  const kept = earlier?.NewerNoncurrentVersions ? `, except the newest ${count(earlier.NewerNoncurrentVersions)}` : "";
  return [
    expiration?.Days && `Delete after ${some(expiration.Days, "day")}.`,
    expiration?.Date && `Delete from ${expiration.Date.slice(0, 10)} on.`,
    (age || kept) && `Destroy earlier versions${age}${kept}.`,
    expiration?.ExpiredObjectDeleteMarker && "Remove delete markers that hide no version.",
    abort && `Abort uploads after ${some(abort.DaysAfterInitiation, "day")}.`,
  ].filter(Boolean).join(" ") || "No effect.";
}

/**
 * Asks for a rule.
 * @param {Rule | null} rule
 * @param {(rule: Rule) => Promise<void>} save
 */
function editRule(rule, save) {
  const fields = [
    { name: "id", label: "Name", value: rule?.ID },
    { name: "prefix", label: "Prefix", value: rule?.Filter?.Prefix, note: "Such as tmp/. Without a prefix, the rule applies to the whole bucket." },
    { name: "days", label: "Delete files after (days)", type: "number", min: 1, value: rule?.Expiration?.Days, note: "Existing files that are older are deleted soon after you save." },
    { name: "abortDays", label: "Abort incomplete uploads after (days)", type: "number", min: 1, value: rule?.AbortIncompleteMultipartUpload?.DaysAfterInitiation },
    { name: "status", label: "Status", value: rule?.Status, options: [["Enabled", "Enabled"], ["Disabled", "Disabled"]] },
  ];
  return submitForm({ title: rule ? "Edit the rule" : "New rule", action: "Save", fields }, async ({ id, prefix, days, abortDays, status }) => {
    if (!days && !abortDays) throw new ServerError("Enter the days for files, for uploads, or for both.");
    const deletesAll = days && !prefix && status === "Enabled";
    if (deletesAll && !await confirmAction(`Delete every file that is older than ${some(Number(days), "day")}?`, "Apply to all files", "The rule has no prefix. Without versioning, this cannot be undone.")) return false;
    await save({
      ID: id || undefined,
      Status: status,
      Filter: prefix ? { Prefix: prefix } : {},
      Expiration: days ? { Days: Number(days) } : undefined,
      AbortIncompleteMultipartUpload: abortDays ? { DaysAfterInitiation: Number(abortDays) } : undefined,
    });
    return true;
  });
}

/** @param {Stored} stored */
function describe(stored) {
  /** @type {Rule[]} */
  const rules = stored.text === null ? [] : itemsOf(JSON.parse(stored.text).Rules);
  // A document needs at least one rule.
  const store = (/** @type {Rule[]} */ Rules) => stored.store(Rules.length === 0 ? null : JSON.stringify({ Rules }));
  const editAll = () => editJson(stored, "Lifecycle rules", {});
  const mayRemove = rules.length === 1 ? stored.mayDelete : stored.maySet;

  /** @type {(rule: Rule, index: number) => HTMLElement} */
  function row(rule, index) {
    const name = show(rule.ID) || `Rule ${index + 1}`;
    const edit = () => (fitsForm(rule) ? editRule(rule, (edited) => store(rules.with(index, edited))) : editAll());
    const remove = async () => await confirmAction(`Delete the rule “${name}”?`, "Delete", "No files are deleted.") && store(rules.toSpliced(index, 1));
    const conditions = [...conditionsOf({ Prefix: rule.Prefix }), ...conditionsOf(rule.Filter)];
    return h("tr", {}, h("th", { scope: "row", class: "word" }, name), h("td", { class: "word" }, show(conditions.join(", ")) || "all files"),
      h("td", {}, actionsOf(rule)), h("td", { class: `state ${rule.Status === "Enabled" ? "good" : "watch"}` }, rule.Status),
      h("td", { class: "tools" }, stored.maySet && actionButton("Edit", edit, "quiet"), mayRemove && actionButton("Delete", remove, "quiet")));
  }

  return {
    buttons: stored.maySet && [actionButton("Add rule", () => editRule(null, (added) => store([...rules, added]))), actionButton("Edit as JSON", editAll)],
    body: rules.length === 0 ? h("p", { class: "soft" }, "This bucket has no lifecycle rules, so its files never expire.")
      : stackedTable("Rules", ["Rule", "Applies to", "Action", "Status", ""], h("tbody", {}, rules.map(row))),
  };
}

/** @param {import("./names.js").Bytes} bucket */
export const lifecycleSection = (bucket) => documentSection(bucket, "LIFECYCLE", "Lifecycle rules", describe);
