// Shows the statements of a bucket's policy, and edits it as JSON.

import { documentSection, editJson, itemsOf } from "./bucket_document.js";
import { h } from "./dom.js";
import { actionButton } from "./form.js";
import { show } from "./format.js";
import { stackedTable } from "./paging.js";

/** @typedef {string | string[] | {AWS: string | string[]}} Names */
/** @typedef {{Effect: string, Condition?: object, [element: string]: unknown}} Statement */

/** @param {string} bucket */
function examplesFor(bucket) {
  /** @type {(Effect: string, Action: string, path: string) => Statement} */
  const statement = (Effect, Action, path) => ({ Effect, Principal: "*", Action, Resource: `arn:aws:s3:::${bucket}${path}` });
  /** @param {Statement[]} Statement */
  const policy = (...Statement) => ({ Version: "2012-10-17", Statement });
  return {
    "Anyone can read the folder public/": policy(statement("Allow", "s3:GetObject", "/public/*")),
    "Anyone can list and read all files": policy(statement("Allow", "s3:ListBucket", ""), statement("Allow", "s3:GetObject", "/*")),
  };
}

/**
 * The cell for an element of a statement, or for its negation, such as NotAction.
 * @param {Statement} statement
 * @param {string} element
 */
function cellOf(statement, element) {
  const value = /** @type {Names} */ (statement[element] ?? statement[`Not${element}`]);
  const names = itemsOf(typeof value === "object" && "AWS" in value ? value.AWS : value);
  const textOf = (/** @type {string} */ name) => (element === "Principal" && name === "*" ? "* (anyone)" : show(name.replace(/^arn:aws:s3:::/, "")));
  return h("td", { class: "word", "data-label": element.toLowerCase() }, !statement[element] && "all except ", h("span", { class: "data" }, names.map(textOf).join(", ")));
}

/** @param {Statement} statement */
const statementRow = (statement) => h("tr", {},
  h("th", { scope: "row", class: "word" }, h("span", { class: `state ${statement.Effect === "Deny" ? "bad" : "good"}` }, statement.Effect),
    statement.Condition && h("small", { class: "data" }, `if ${show(JSON.stringify(statement.Condition))}`)),
  ["Principal", "Action", "Resource"].map((element) => cellOf(statement, element)));

/** @param {import("./names.js").Bytes} bucket */
export const policySection = (bucket) => documentSection(bucket, "POLICY", "Policy", (stored) => ({
  buttons: [
    stored.maySet && actionButton(stored.text === null ? "Add policy" : "Edit policy", () => editJson(stored, `Policy of ${show(bucket)}`, examplesFor(show(bucket)))),
    stored.mayDelete && stored.text !== null
      && actionButton("Delete policy", () => stored.remove(`Delete the policy of ${show(bucket)}?`, "Its Allow and Deny statements stop applying at once."), "careful"),
  ],
  body: stored.text === null ? h("p", { class: "soft" }, "This bucket has no policy.")
    : stackedTable("Statements", ["Effect", "Principal", "Action", "Resource"], h("tbody", {}, itemsOf(JSON.parse(stored.text).Statement).map(statementRow))),
}));
