// The quotas on the overview, the fullest first.

import { every, h, list, setText } from "./dom.js";
import { count, show, size } from "./format.js";
import { stackedTable } from "./paging.js";
import { may, run } from "./server.js";

/** @typedef {{kind: string, name: import("./names.js").Bytes, limit: number, used: number, refused: number, evict?: number}} Quota */

const ROWS_MAX = 50;
/** A write is refused if it would exceed the limit, so the usage of a full quota usually stays a little below it. */
const SHARE = { nearlyFull: 0.8, full: 0.9 };
/** How long a refusal marks its quota. */
const REFUSING_MS = 60000;

/** @param {Quota} quota */
const shareOf = ({ used, limit }) => (used >= limit ? 1 : used / limit);

/**
 * The state of a quota, as a class and a text.
 * @param {Quota} quota
 * @param {boolean} isRefusing Whether the number of refusals has grown recently.
 */
function stateOf(quota, isRefusing) {
  const share = shareOf(quota);
  if (quota.evict && !isRefusing) return ["good", share >= SHARE.full ? "Full: evicting keys" : "Evicts when full"];
  if (share === 1 || (share >= SHARE.full && quota.refused > 0)) return ["bad", "Full"];
  if (isRefusing) return ["bad", "Refusing"];
  return share >= SHARE.nearlyFull ? ["watch", "Nearly full"] : ["good", "OK"];
}

/** @param {Quota} first */
function quotaRow(first) {
  const format = first.kind.endsWith("-bytes") ? size : count;
  const state = h("td");
  const [bar, percent] = [h("span"), h("span")];
  const cells = ["used", "limit", "refused"].map((label) => h("td", { class: "number", "data-label": label }));
  const meter = h("span", { class: "meter" }, bar);
  const row = h("tr", {}, h("th", { scope: "row", class: "word" }, h("code", {}, first.kind), " ", h("strong", { class: "data" }, show(first.name))),
    state, h("td", { class: "usage" }, meter, percent), cells);
  let refusals = { count: first.refused, time: -Infinity };
  /** @param {Quota} quota */
  const update = (quota) => {
    if (quota.refused > refusals.count) refusals = { count: quota.refused, time: Date.now() };
    const [kind, text] = stateOf(quota, Date.now() - refusals.time < REFUSING_MS);
    setText(state, text);
    state.className = `state ${kind}`;
    meter.className = `meter ${kind}`;
    bar.style.inlineSize = `${shareOf(quota) * 100}%`;
    setText(percent, `${Math.floor(shareOf(quota) * 100)} %`);
    for (const [index, figure] of [format(quota.used), format(quota.limit), count(quota.refused)].entries()) setText(cells[index], figure);
  };
  return Object.assign(row, { update });
}

/**
 * The section that shows QUOTA LIST. It is hidden if there is no quota, or if the user may not list them.
 * @param {AbortSignal} signal
 */
export function quotaSection(signal) {
  const [body, note] = [h("tbody"), h("p", { class: "soft" })];
  const section = h("section", { class: "quotas", hidden: true }, h("h2", {}, "Quotas"), note,
    h("div", { class: "scroll" }, stackedTable("Quotas", ["Quota", "State", "Usage", "Used#", "Limit#", "Refused#"], body)));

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
