// The overview: what needs attention, charts, the commands that take the most time, and what fills the memory.

import { chart } from "./chart.js";
import { every, fill, h, list, setText } from "./dom.js";
import { measure, samples } from "./figures.js";
import { about, count, duration, size, some, time } from "./format.js";
import { scanPrefix, drawShares } from "./finder.js";
import { findWarnings as queueWarnings } from "./queues.js";
import { partsOf } from "./server.js";
import { findWarnings as commandWarnings } from "./slow.js";

const CHARTS = [
  { title: "Commands per second", lines: [{ of: (sample) => sample.requests }], format: about, least: 10 },
  {
    title: "Command latency",
    lines: [{ name: "median", of: (sample) => sample.half }, { name: "99th percentile", kind: "second", of: (sample) => sample.most }],
    format: duration,
    least: 10,
  },
  { title: "Memory", lines: [{ of: (sample) => sample.memory }], format: size, least: 1 << 20 },
  { title: "Journal on disk", lines: [{ of: (sample) => sample.disk }], format: size, least: 1 << 20 },
  { title: "Connections", lines: [{ of: (sample) => sample.clients }], format: count, least: 10 },
];

const NUMBERS = ["No", "One", "Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine"];

export async function overview(element, _, signal) {
  const charts = CHARTS.map(chart);
  const summary = h("h1", {});
  const details = h("p", { class: "details" });
  const warnings = h("ul", { class: "worries" });
  const busy = h("tbody");
  const noneBusy = h("p", { class: "soft" }, "No commands are running.");
  const stored = h("div", { class: "shelf" });
  const fills = h("section", { hidden: true }, h("h2", {}, "Memory by prefix"), h("p", { class: "soft" }, "Keys grouped by name prefix."), stored);
  let otherWarnings = [];

  fill(element,
    h("header", {}, summary, details, warnings),
    h("div", { class: "charts" }, charts.map((one) => one.element)),
    fills,
    h("section", {}, h("h2", {}, "Commands by CPU time"),
      h("table", { class: "busy" }, h("thead", {}, h("tr", {},
        h("th", {}, "Command"), h("th", { class: "number" }, "Per second"), h("th", { class: "number" }, "Average"), h("th", {}, "CPU (one core)"))), busy),
      noneBusy));

  await every(2, signal, async () => {
    const { fields, commands } = await measure().catch((error) => {
      if (samples.length === 0) throw error;
      return {};
    });
    if (!fields) return;
    for (const one of charts) one.draw(samples);
    const found = [...warningsOf(fields), ...otherWarnings];
    setText(summary, found.length === 0 ? "No problems detected." : found.length === 1 ? "One thing needs attention." : `${NUMBERS[found.length] ?? found.length} things need attention.`);
    setText(details, sentence(fields));
    list(warnings, found, (warning) => warning.title + warning.text, warningElement);
    list(busy, commands.slice(0, 6), (command) => command.name, busyRow);
    noneBusy.hidden = commands.length > 0;
  });

  every(20, signal, async () => {
    otherWarnings = (await Promise.all([queueWarnings, commandWarnings].map((findWarnings) => findWarnings().catch(() => [])))).flat();
  });
  scanPrefix("", { pages: 1 }).then((found) => { fills.hidden = !drawShares(stored, found); }).catch(() => {});
}

function sentence(fields) {
  const databases = Object.entries(fields).filter(([name]) => /^db\d+$/.test(name));
  const keys = databases.reduce((sum, [, text]) => sum + Number(partsOf(text).keys), 0);
  const free = fields.disk_free_bytes ? ` The disk has ${size(Number(fields.disk_free_bytes))} free.` : "";
  return `${some(keys, "key")}, uptime ${time(Number(fields.uptime_in_seconds))}, version ${fields.larder_version}.${free}`;
}

/** What an operator should do something about, in the order of urgency. */
function warningsOf(fields) {
  const number = (name) => Number(fields[name]);
  const warnings = [];
  const add = (title, text, href) => warnings.push({ title, text, href });
  if (fields.aof_last_write_status === "err") {
    add("The disk is full.", "Writes are refused; reads and deletes work. Writes resume automatically when you free disk space.");
  } else if (fields.disk_free_bytes && number("disk_free_bytes") < 2 ** 30) {
    add("The disk is nearly full.", `${size(number("disk_free_bytes"))} are left. When it is full, writes are refused.`);
  }
  if (fields.rdb_last_bgsave_status === "err") {
    add("The last checkpoint failed.", "The data is safe in the journal, but a restart takes longer. The server's log has the reason.");
  }
  const limit = number("maxmemory");
  if (limit > 0 && number("used_memory") > 0.95 * limit) {
    const after = {
      spill: "Values spill to disk, and reading them takes longer.",
      noeviction: "Commands that need more memory are refused.",
    };
    add("Memory is full.", `${after[fields.larder_maxmemory_policy] ?? "Keys are evicted."} To change that, raise maxmemory.`, "#/keys");
  }
  if (number("connected_clients") > 0.9 * number("maxclients")) {
    add("The connection limit is almost reached.", `${count(number("connected_clients"))} of ${count(number("maxclients"))} are in use; connections beyond the limit are refused. Close some, or raise maxclients.`, "#/activity");
  }
  if (fields.paused_reason && fields.paused_reason !== "none") {
    add("Clients are paused.", "CLIENT PAUSE is in effect. Run CLIENT UNPAUSE to resume.", "#/commands");
  }
  return warnings;
}

function warningElement(warning) {
  return h("li", {}, h("strong", {}, warning.title), " ", warning.text, warning.href && [" ", h("a", { href: warning.href }, warning.link ?? "Details")]);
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
