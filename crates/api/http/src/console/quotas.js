// The quotas on the overview, the fullest first.

import { every, h, list, setText } from "./dom.js";
import { count, show, size } from "./format.js";
import { may, run } from "./server.js";

/** @typedef {{kind: string, name: import("./names.js").Bytes, limit: number, used: number, refused: number}} Quota */

const ROWS_MAX = 50;

/** @param {Quota} quota */
const shareOf = ({ used, limit }) => (used >= limit ? 1 : used / limit);

/** @param {Quota} quota */
function quotaRow({ kind, name }) {
  const format = kind.endsWith("-bytes") ? size : count;
  const cells = [0, 1, 2, 3].map(() => h("td", { class: "number" }));
  const row = h("tr", {}, h("th", { scope: "row" }, h("code", {}, kind)), h("td", { class: "data" }, show(name)), cells);
  /** @param {Quota} quota */
  const update = (quota) => {
    const texts = [format(quota.used), format(quota.limit), `${Math.floor(shareOf(quota) * 100)} %`, count(quota.refused)];
    for (const [index, text] of texts.entries()) setText(cells[index], text);
  };
  return Object.assign(row, { update });
}

/**
 * The section that shows QUOTA LIST. It is hidden if there is no quota, or if the user may not list them.
 * @param {AbortSignal} signal
 */
export function quotaSection(signal) {
  const [body, note] = [h("tbody"), h("p", { class: "soft" })];
  const head = h("tr", {}, h("th", {}, "Quota"), h("th", {}, "Name"), ["Used", "Limit", "Full", "Refused"].map((title) => h("th", { class: "number" }, title)));
  const section = h("section", { hidden: true }, h("h2", {}, "Quotas"), note,
    h("div", { class: "scroll" }, h("table", { "aria-label": "Quotas" }, h("thead", {}, head), body)));

  async function update() {
    /** @type {Quota[]} */
    const quotas = await run("QUOTA", "LIST").catch(() => []);
    section.hidden = quotas.length === 0;
    setText(note, `Connections, requests and refusals are those of this node.${quotas.length > ROWS_MAX ? ` These are the ${ROWS_MAX} fullest of ${count(quotas.length)} quotas.` : ""}`);
    quotas.sort((one, other) => shareOf(other) - shareOf(one));
    list(body, quotas.slice(0, ROWS_MAX), (/** @type {Quota} */ { kind, name }) => `${kind} ${show(name)}`, quotaRow);
  }

  // A denied command would add to the ACL log at every update.
  may([["QUOTA", "LIST"]]).then(([isAllowed]) => isAllowed && !signal.aborted && every(5, signal, update)).catch(() => {});
  return section;
}
