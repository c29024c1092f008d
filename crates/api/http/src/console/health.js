// The Health page, and what the other pages show during an outage.

import { empty, fill, h, setText } from "./dom.js";
import { findingList, grouped, headline, lacksQuorum, onHealth, problemsOf } from "./findings.js";
import { size } from "./format.js";
import { request, ServerError } from "./server.js";

/** @typedef {import("./findings.js").Health} Health */

/**
 * The settings of the checks, each with a sentence about its value.
 * @type {Record<string, (value: string) => string>}
 */
const THRESHOLDS = {
  "health-disk-free": (value) => (parseInt(value) === 0 ? "Never" : `Less than ${value.endsWith("%") ? value : size(Number(value))} of the disk is free`),
  "health-member-lag": (value) => `A node is ${value} s behind the leader`,
  "health-backup-age": (value) => (value === "0" ? "Two scheduled backups are missing" : `The newest scheduled backup is ${value} s old`),
  "health-certificate-days": (value) => (value === "0" ? "Never" : `A certificate expires within ${value} days`),
  "health-queue-wait": (value) => (value === "0" ? "Never" : `Jobs wait, and no worker has taken one for ${value} s`),
};

/**
 * Fills the section of thresholds, if the user may read settings. Unlike a batch, a single CONFIG GET needs no leader.
 * @param {HTMLElement} section
 */
async function drawThresholds(section) {
  /** @type {string[]} */
  let pairs;
  try {
    pairs = (await (await request("/v1/command", { method: "POST", body: JSON.stringify(["CONFIG", "GET", "health-*"]) })).json()).result;
  } catch (error) {
    if (error instanceof ServerError) return;
    throw error;
  }
  const rows = Object.entries(THRESHOLDS).map(([name, describe]) => h("tr", {},
    h("th", { scope: "row" }, h("code", {}, name)), h("td", {}, describe(pairs[pairs.indexOf(name) + 1]))));
  fill(section, h("h2", {}, "Thresholds"), h("table", { "aria-label": "Thresholds" },
    h("thead", {}, h("tr", {}, h("th", {}, "Setting"), h("th", {}, "Warns if"))), h("tbody", {}, rows)));
}

/**
 * @param {HTMLElement} element
 * @param {string[]} _
 * @param {AbortSignal} signal
 */
export async function health(element, _, signal) {
  const [state, findings, thresholds] = [h("p", { class: "details" }), findingList(true), h("section")];
  fill(element, h("header", {}, h("h1", {}, "Health"), state, findings.element), thresholds,
    h("p", { class: "soft" }, "Scripts get the same report from ", h("code", {}, "larder doctor"), " and ", h("code", {}, "GET /v1/health"), "."));
  drawThresholds(thresholds);
  await onHealth((report) => {
    const scope = report.member === null ? "" : `This is the view of node ${report.member}, with the findings of the nodes that it reaches.`;
    setText(state, `${headline(report)} ${report.error ?? scope}`);
    findings.draw(grouped(report));
  }, signal);
}

/**
 * What a page that needs the leader shows without a quorum.
 * @param {HTMLElement} element
 * @param {string} name
 * @param {AbortSignal} signal
 */
export async function noQuorum(element, name, signal) {
  const findings = findingList();
  fill(element, h("header", {}, h("h1", {}, name)), empty("This page has no data, because this node cannot reach a leader.",
    h("p", {}, "Its data comes from the leader of the cluster. The page loads as soon as there is one.")), findings.element);
  await onHealth((report) => findings.draw(problemsOf(report)), signal);
}

/**
 * Shows the number of problems in the menu, and returns a banner for critical ones.
 * @param {HTMLElement} link The menu's link to the Health page.
 */
export function healthIndicators(link) {
  const [badge, text] = [h("span", { hidden: true }), h("span")];
  const banner = h("p", { class: "outage", role: "alert", hidden: true }, text, " ", h("a", { href: "#/health" }, "View health"));
  link.append(" ", badge);
  onHealth((report) => {
    const problems = problemsOf(report);
    badge.hidden = problems.length === 0;
    badge.className = `problem-count ${report.status}-finding`;
    setText(badge, String(problems.length));
    banner.hidden = report.status !== "critical";
    const effect = problems[0]?.severity === "critical" ? undefined : problems[0]?.symptoms?.[0];
    setText(text, banner.hidden ? "" : `${problems[0].summary}${effect ? ` ${effect.summary}` : ""}${lacksQuorum(report) ? " The data on this page is not current." : ""}`);
  });
  return banner;
}
