// The Quotas page, and the fullest quotas on the overview.

import { confirmAction, empty, every, fill, h, list, notice, setText } from "./dom.js";
import { currentHealth } from "./findings.js";
import { actionButton, messageOf } from "./form.js";
import { count, pathOf, show, size } from "./format.js";
import { liveList, stackedTable } from "./paging.js";
import { editQuota } from "./quota_form.js";
import { may, run } from "./server.js";

/** @typedef {import("./quota_form.js").Quota & {refusesElsewhere: boolean}} Quota */

const OVERVIEW_ROWS_MAX = 10;
const HEADINGS = ["Quota", "State", "Usage", "Used#", "Limit#", "Refused#"];
const SCOPE = "Connections, requests and refusals are those of this node.";
/** A write is refused if it would exceed the limit, so the usage of a full quota usually stays a little below it. */
const SHARE = { nearlyFull: 0.8, full: 0.9 };
/** How long a refusal marks its quota. */
const REFUSING_MS = 60000;

/** @param {Quota} quota */
const shareOf = ({ used, limit }) => (used >= limit ? 1 : used / limit);

/**
 * The state of a quota, as a class and a text.
 * @param {Quota} quota
 * @param {boolean} isRefusing Whether it has recently refused a request on any node.
 */
function stateOf(quota, isRefusing) {
  const share = shareOf(quota);
  if (quota.evict && !isRefusing) return ["good", share >= SHARE.full ? "Full: evicting keys" : "Evicts when full"];
  if (share === 1 || (share >= SHARE.full && (quota.refused > 0 || isRefusing))) return ["bad", "Full"];
  if (isRefusing) return ["bad", "Refusing"];
  return share >= SHARE.nearlyFull ? ["watch", "Nearly full"] : ["good", "OK"];
}

/** @param {Quota} quota */
const keyOf = ({ kind, name }) => `${kind} ${pathOf(name)}`;

/**
 * Whether another node reports a refusal by this quota. Leaders refuse the writes, and QUOTA LIST counts only this node's refusals.
 * The report names a database, but no bucket or virtual host. Of those, it is taken to mean the ones at their limit.
 * @param {Quota} quota
 * @param {import("./findings.js").Health} health
 */
const refusesElsewhere = (quota, health) => health.findings.some(({ code, member, detail }) => code === "quota-full" && member !== health.member
  && (detail === `${quota.kind} of database ${show(quota.name)}` || (detail === quota.kind && shareOf(quota) >= SHARE.full)));

/** All quotas, the fullest first. */
async function readQuotas() {
  /** @type {Quota[]} */
  const found = await run("QUOTA", "LIST");
  const health = await currentHealth();
  return found.map((quota) => ({ ...quota, refusesElsewhere: refusesElsewhere(quota, health) })).sort((one, other) => shareOf(other) - shareOf(one));
}

/**
 * @param {Quota} first
 * @param {(current: () => Quota) => unknown} [tools] Makes the buttons of the row.
 */
function quotaRow(first, tools) {
  let latest = first;
  const format = first.kind.endsWith("-bytes") ? size : count;
  const state = h("td");
  const [bar, percent] = [h("span"), h("span")];
  const cells = ["used", "limit", "refused"].map((label) => h("td", { class: "number", "data-label": label }));
  const meter = h("span", { class: "meter" }, bar);
  const row = h("tr", {}, h("th", { scope: "row", class: "word" }, h("code", {}, first.kind), " ", h("strong", { class: "data" }, show(first.name))),
    state, h("td", { class: "usage" }, meter, percent), cells, tools && h("td", { class: "tools" }, tools(() => latest)));
  let refusals = { count: first.refused, time: -Infinity };
  /** @param {Quota} quota */
  const update = (quota) => {
    latest = quota;
    if (quota.refused > refusals.count || quota.refusesElsewhere) refusals = { count: quota.refused, time: Date.now() };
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
 * The section of the overview. It is hidden if there is no quota, or if the user may not list them.
 * @param {AbortSignal} signal
 */
export function quotaSection(signal) {
  const [body, link] = [h("tbody"), h("a", { href: "#/quotas" })];
  const section = h("section", { class: "quotas", hidden: true }, h("h2", {}, "Quotas"), h("p", { class: "soft" }, SCOPE, " ", link),
    h("div", { class: "scroll" }, stackedTable("Quotas", HEADINGS, body)));

  async function update() {
    const found = await readQuotas().catch(() => []);
    section.hidden = found.length === 0;
    setText(link, found.length > OVERVIEW_ROWS_MAX ? `View all ${count(found.length)} quotas` : "Manage quotas");
    list(body, found.slice(0, OVERVIEW_ROWS_MAX), keyOf, quotaRow);
  }

  // A denied command would add to the ACL log at every update.
  may([["QUOTA", "LIST"]]).then(([isAllowed]) => isAllowed && !signal.aborted && every(5, signal, update)).catch(() => {});
  return section;
}

/**
 * Shows the page.
 * @param {HTMLElement} element
 * @param {string[]} _parts
 * @param {AbortSignal} signal
 */
export async function quotas(element, _parts, signal) {
  const [mayList, maySet, mayDelete] = await may([["QUOTA", "LIST"], ["QUOTA", "SET", "database-bytes", 0, 1], ["QUOTA", "DEL", "database-bytes", 0]]);
  if (!mayList) {
    fill(element, h("header", {}, h("h1", {}, "Quotas")), empty("You have no permission to see the quotas.", h("p", {}, "This page needs ", h("code", {}, "+quota|list"), ".")));
    return;
  }
  const body = h("tbody");
  const table = h("div", { class: "scroll", hidden: true }, stackedTable("Quotas", [...HEADINGS, ""], body));
  const none = h("div", { hidden: true }, empty("There are no quotas.", h("p", {}, "A quota limits one database, bucket, user or virtual host.")));
  const problem = h("p", { class: "wrong" });
  const rows = liveList(body, keyOf, (quota) => quotaRow(quota, (current) => [
    maySet && actionButton("Edit", () => edit(current()), "quiet"),
    mayDelete && actionButton("Delete", () => remove(quota), "quiet"),
  ]));

  /** @param {Quota | null} quota */
  async function edit(quota) {
    if (await editQuota(quota)) await update();
  }

  /** @param {Quota} quota */
  async function remove({ kind, name }) {
    if (!await confirmAction(`Delete the ${kind} quota of ${show(name)}?`, "Delete", "The limit stops applying at once. No data is deleted.")) return;
    await run("QUOTA", "DEL", kind, name);
    notice("Deleted the quota.");
    await update();
  }

  async function update() {
    try {
      const found = await readQuotas();
      rows.draw(found);
      table.hidden = found.length === 0;
      none.hidden = found.length > 0;
      setText(problem, "");
    } catch (error) {
      setText(problem, messageOf(error));
    }
  }

  fill(element, h("header", {}, h("div", { class: "row" }, h("h1", {}, "Quotas"), maySet && actionButton("New quota", () => edit(null), "main")), h("p", { class: "details" }, SCOPE)),
    h("section", { class: "content" }, problem, table, none, rows.foot));
  await every(3, signal, update);
}
