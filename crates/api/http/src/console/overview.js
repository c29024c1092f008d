// The overview: what needs attention, charts, the commands that take the most time, and what fills the memory.

import { chart } from "./chart.js";
import { clusterSection, siteNotice } from "./cluster.js";
import { every, fill, h, list, setText } from "./dom.js";
import { measure, recoverySentence, samples } from "./figures.js";
import { about, count, duration, size, some, time } from "./format.js";
import { scanPrefix, drawShares } from "./finder.js";
import { currentHealth, findingList, grouped, headline, lacksQuorum, onHealth } from "./findings.js";
import { quotaSection } from "./quotas.js";
import { partsOf, ServerError } from "./server.js";
import { findWarnings as commandWarnings } from "./slow.js";
import { storageSection } from "./storage.js";

const CHARTS = [
  { title: "Commands per second", lines: [{ of: (sample) => sample.requests }], format: about, least: 10 },
  {
    title: "Command latency",
    lines: [{ name: "median", of: (sample) => sample.half }, { name: "99th percentile", of: (sample) => sample.most }],
    format: duration,
    least: 10,
  },
  { title: "Memory", lines: [{ of: (sample) => sample.memory }], format: size, least: 1 << 20 },
  { title: "Journal on disk", lines: [{ of: (sample) => sample.disk }], format: size, least: 1 << 20 },
  { title: "Connections", lines: [{ of: (sample) => sample.clients }], format: count, least: 10 },
];

const MEMORY_PARTS = {
  data: "Keys and values",
  clients: "Requests and replies",
  scripts: "Cached scripts",
  lua: "Lua states",
  topology: "AMQP topology",
  routes: "Cached AMQP routes",
  uploads: "Upload buffers",
  pages: "Large reads of collections",
  startup: "Server at startup",
  other: "Other",
};

/** How long the page waits for its first figures, so that they do not move it. */
const FIGURES_WAIT_MS = 500;

export async function overview(element, _, signal) {
  const charts = CHARTS.map((one) => chart(one, signal));
  const storage = storageSection();
  const [cluster, site] = [clusterSection(), siteNotice()];
  const summary = h("h1", {});
  const details = h("p", { class: "details" });
  const [unknown, findings] = [h("p", { class: "wrong" }), findingList()];
  const [backups, node] = [h("p", { class: "details" }), h("p", { class: "details" })];
  const nodeName = h("h2");
  const busy = h("tbody");
  const memory = h("tbody");
  const noneBusy = h("p", { class: "soft" }, "No commands are running on this server.");
  const stored = h("div", { class: "shelf" });
  const fills = h("section", { hidden: true }, h("h2", {}, "Memory by prefix"), h("p", { class: "soft" }, "Keys grouped by name prefix."), stored);

  const figures = h("div", { class: "page" },
    cluster.element,
    h("section", {}, nodeName, node),
    h("div", { class: "charts" }, charts.map((one) => one.element)),
    storage.element,
    fills,
    quotaSection(signal),
    h("section", {}, h("h2", {}, "Commands by CPU time"),
      h("table", { class: "busy" }, h("thead", {}, h("tr", {},
        h("th", {}, "Command"), h("th", { class: "number" }, "Per second"), h("th", { class: "number" }, "Average"), h("th", {}, "CPU (one core)"))), busy),
      noneBusy),
    h("section", {}, h("h2", {}, "Memory by use"),
      h("table", { class: "memory" }, h("thead", {}, h("tr", {},
        h("th", {}, "Use"), h("th", { class: "number" }, "Size"), h("th", { class: "number" }, "Limit"), h("th", { class: "number" }, "Refused"))), memory)));
  fill(element, h("header", {}, summary, unknown, site.element, details, backups, findings.element), figures);

  let [report, hints] = [null, []];
  function drawFindings() {
    setText(summary, headline(report));
    summary.className = report.status === "critical" ? "wrong" : "";
    setText(nodeName, report.member === null ? "This server" : `This node (node ${report.member})`);
    setText(unknown, report.error ?? "");
    findings.draw([...grouped(report), ...hints]);
  }

  // The findings must appear even if the figures are denied or late.
  const measured = every(2, signal, async () => {
    const { fields, commands } = await measure().catch((error) => {
      if (!(error instanceof ServerError)) throw error;
      if (samples.length === 0) setText(details, `The charts are not available: ${error.message}`);
      return {};
    });
    figures.hidden = samples.length === 0;
    if (!fields) return;
    for (const one of charts) one.draw(samples);
    storage.draw(fields);
    cluster.draw(fields);
    site.draw(fields);
    setText(details, keysSentence(fields, (await currentHealth()).member !== null));
    setText(backups, recoverySentence(fields));
    setText(node, nodeSentence(fields));
    list(busy, commands.slice(0, 6), (command) => command.name, busyRow);
    noneBusy.hidden = commands.length > 0;
    const parts = Object.keys(MEMORY_PARTS).filter((name) => fields[`larder_memory_${name}`]);
    list(memory, parts.map((name) => ({ name, ...partsOf(fields[`larder_memory_${name}`]) })), (part) => part.name, memoryRow);
  });
  await onHealth((now) => {
    report = now;
    drawFindings();
  }, signal);
  await Promise.race([measured, new Promise((resolve) => setTimeout(resolve, FIGURES_WAIT_MS))]);
  if (signal.aborted) return;

  every(20, signal, async () => {
    const slow = await commandWarnings().catch(() => []);
    hints = slow.map(({ title, text }) => ({ code: "slow-commands", severity: "notice", summary: title, advice: text, detail: null, queues: [] }));
    drawFindings();
  });
  if (lacksQuorum(report)) return;
  scanPrefix("", { pages: 1 }).then((found) => { fills.hidden = !drawShares(stored, found); }).catch(() => {});
}

function keysSentence(fields, isCluster) {
  const databases = Object.entries(fields).filter(([name]) => /^db\d+$/.test(name));
  const keys = databases.reduce((sum, [, text]) => sum + Number(partsOf(text).keys), 0);
  const isPartial = databases.some(([, text]) => partsOf(text).missing_shards);
  return `${isCluster ? "The whole cluster" : "The server"} has ${isPartial ? "at least " : ""}${some(keys, "key")}.`;
}

function nodeSentence(fields) {
  return `Version ${fields.larder_version}, uptime ${time(Number(fields.uptime_in_seconds))}.`;
}

function memoryRow({ name }) {
  const [used, limit, refused] = [0, 1, 2].map(() => h("td", { class: "number" }));
  const row = h("tr", {}, h("th", { scope: "row" }, MEMORY_PARTS[name]), used, limit, refused);
  row.update = (part) => {
    setText(used, size(Number(part.used)));
    setText(limit, part.limit ? size(Number(part.limit)) : "");
    setText(refused, part.refused ? count(Number(part.refused)) : "");
  };
  return row;
}

function busyRow({ name }) {
  const [rate, average, load] = [0, 1, 2].map(() => h("span"));
  const bar = h("span", { class: "bar" });
  const row = h("tr", {}, h("th", { scope: "row" }, h("code", {}, name.toUpperCase())), h("td", { class: "number" }, rate), h("td", { class: "number" }, average), h("td", { class: "load" }, bar, load));
  row.update = (command) => {
    setText(rate, command.rate < 10 ? command.rate.toFixed(1) : about(command.rate));
    setText(average, duration(command.average));
    setText(load, `${command.load < 0.001 ? "< 0.1" : (command.load * 100).toFixed(1)} %`);
    bar.style.inlineSize = `${Math.min(100, command.load * 100)}%`;
  };
  return row;
}
