// The parts of the overview that describe more than this node: the load of all members, and the role of the site.

import { h, list, setText } from "./dom.js";
import { about, count, moment, size, time } from "./format.js";
import { partsOf } from "./server.js";

/** @typedef {Record<string, string>} Fields */

/** @param {number} value */
const rate = (value) => (value < 10 ? value.toFixed(1) : about(value));

/**
 * The heading of each column, its part in a line of INFO NODES, and its format.
 * @type {[string, string, (value: number) => string][]}
 */
const COLUMNS = [["Commands per second", "commands", rate], ["Forwarded per second", "forwarded", rate], ["Connections", "clients", count], ["Memory", "memory", size], ["Journal", "disk", size]];

/** The section "The whole cluster". `draw` takes the fields of INFO. A single server does not have it. */
export function clusterSection() {
  const [summary, body] = [h("p", { class: "details" }), h("tbody")];
  const totals = COLUMNS.map(() => h("td", { class: "number" }));
  const table = h("table", { class: "cluster" },
    h("thead", {}, h("tr", {}, h("th", {}, "Node"), COLUMNS.map(([name]) => h("th", { class: "number" }, name)))), body,
    h("tfoot", {}, h("tr", {}, h("th", { scope: "row" }, "Total"), totals)));
  const element = h("section", { "aria-label": "The whole cluster", hidden: true }, h("h2", {}, "The whole cluster"), summary, h("div", { class: "scroll" }, table));

  /** @param {Fields} fields */
  function draw(fields) {
    /** @type {Fields[]} */
    const nodes = Object.keys(fields).filter((name) => /^node_\d+$/.test(name)).map((name) => ({ ...partsOf(fields[name]), member: name.slice("node_".length) }));
    element.hidden = nodes.length === 0;
    list(body, nodes, (/** @type {Fields} */ node) => node.member, nodeRow);
    const isPending = nodes.some((node) => node.status === "pending");
    /** @param {string} part */
    const sum = (part) => nodes.reduce((total, node) => total + Number(node[part] ?? 0), 0);
    COLUMNS.forEach(([, part, format], index) => setText(totals[index], isPending ? "–" : format(sum(part))));
    const silent = nodes.filter((node) => node.status === "silent").map((node) => node.member);
    const missing = silent.length === 0 ? "" : ` ${silent.length === 1 ? `Node ${silent[0]} has` : `Nodes ${silent.join(", ")} have`} sent no figures, and the totals lack them.`;
    setText(summary, isPending ? "Asking the other nodes…" : `The cluster runs ${rate(sum("commands"))} commands per second. A forwarded command counts on the node that runs it.${missing}`);
  }
  return { element, draw };
}

/** @param {Fields} first */
function nodeRow({ member }) {
  const role = h("span", { class: "soft" });
  const cells = COLUMNS.map(() => h("td", { class: "number" }));
  /** @param {Fields} node */
  function update(node) {
    setText(role, node.role);
    COLUMNS.forEach(([, part, format], index) => setText(cells[index], part in node ? format(Number(node[part])) : "–"));
  }
  return Object.assign(h("tr", {}, h("th", { scope: "row" }, h("strong", {}, `Node ${member} `), role), cells), { update });
}

/** @type {Fields} */
const SITE_ROLES = {
  demoted: "This site was demoted, and accepts no writes.",
  fenced: "This site is fenced, because another site has taken over. It accepts no writes.",
};

/** @param {Fields} fields */
function standbySentence(fields) {
  const [until, lag] = [Number(fields.standby_time_ms), Number(fields.standby_lag_ms)];
  if (!(until > 0 && lag >= 0)) return "This site is a standby. Its lag is not known yet.";
  return `This site is a standby, ${lag < 10000 ? `${(lag / 1000).toFixed(1)} seconds` : time(lag / 1000)} behind its primary. It has all writes up to ${moment(until)}.`;
}

/** The role of a site that is not a primary, and the lag of a standby. `draw` takes the fields of INFO. */
export function siteNotice() {
  const [role, error] = [h("p"), h("p", { class: "wrong" })];
  const element = h("div", { role: "group", "aria-label": "Role of the site", hidden: true }, role, error);

  /** @param {Fields} fields */
  function draw(fields) {
    const name = fields.site_role ?? "primary";
    element.hidden = name === "primary";
    setText(role, name === "standby" ? standbySentence(fields) : SITE_ROLES[name] ?? `The role of this site is ${name}.`);
    error.hidden = !fields.standby_error;
    setText(error, `The standby cannot follow its primary: ${fields.standby_error ?? ""}`);
  }
  return { element, draw };
}
