// The overview: what needs attention, charts, the commands that take the most time, and what fills the memory.

import { chart } from "./chart.js";
import { every, fill, h, list, say } from "./dom.js";
import { measure, samples } from "./figures.js";
import { about, count, duration, size, some, time } from "./format.js";
import { look, shelf } from "./finder.js";
import { trouble as troubleOfQueues } from "./queues.js";
import { partsOf } from "./server.js";
import { trouble as troubleOfCommands } from "./slow.js";

const CHARTS = [
  { title: "Commands a second", lines: [{ of: (sample) => sample.requests }], format: about, least: 10 },
  {
    title: "Time for a command",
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
  const worries = h("ul", { class: "worries" });
  const busy = h("tbody");
  const noneBusy = h("p", { class: "soft" }, "No commands at the moment.");
  const stored = h("div", { class: "shelf" });
  const fills = h("section", { hidden: true }, h("h2", {}, "What fills the memory"), h("p", { class: "soft" }, "Keys by the beginning of their names."), stored);
  let troubles = [];

  fill(element,
    h("header", {}, summary, details, worries),
    h("div", { class: "charts" }, charts.map((one) => one.element)),
    fills,
    h("section", {}, h("h2", {}, "What takes the server's time"),
      h("table", { class: "busy" }, h("thead", {}, h("tr", {},
        h("th", {}, "Command"), h("th", { class: "number" }, "A second"), h("th", { class: "number" }, "Average"), h("th", {}, "Share of a core"))), busy),
      noneBusy));

  await every(2, signal, async () => {
    const { fields, commands } = await measure().catch((error) => {
      if (samples.length === 0) throw error;
      return {};
    });
    if (!fields) return;
    for (const one of charts) one.draw(samples);
    const found = [...worriesOf(fields), ...troubles];
    say(summary, found.length === 0 ? "All is well." : found.length === 1 ? "One thing needs attention." : `${NUMBERS[found.length] ?? found.length} things need attention.`);
    say(details, sentence(fields));
    list(worries, found, (worry) => worry.title + worry.text, worryElement);
    list(busy, commands.slice(0, 6), (command) => command.name, busyRow);
    noneBusy.hidden = commands.length > 0;
  });

  every(20, signal, async () => {
    troubles = (await Promise.all([troubleOfQueues, troubleOfCommands].map((trouble) => trouble().catch(() => [])))).flat();
  });
  look("", { pages: 1 }).then((found) => { fills.hidden = !shelf(stored, found); }).catch(() => {});
}

function sentence(fields) {
  const databases = Object.entries(fields).filter(([name]) => /^db\d+$/.test(name));
  const keys = databases.reduce((sum, [, text]) => sum + Number(partsOf(text).keys), 0);
  const free = fields.disk_free_bytes ? ` The disk has ${size(Number(fields.disk_free_bytes))} left.` : "";
  return `${some(keys, "key")}, running for ${time(Number(fields.uptime_in_seconds))}, version ${fields.larder_version}.${free}`;
}

/** What an operator should do something about, in the order of urgency. */
function worriesOf(fields) {
  const number = (name) => Number(fields[name]);
  const worries = [];
  const add = (title, text, href) => worries.push({ title, text, href });
  if (fields.aof_last_write_status === "err") {
    add("The disk is full.", "Writes are refused; reads and deletes work. Free some space, and writes go on by themselves.");
  } else if (fields.disk_free_bytes && number("disk_free_bytes") < 2 ** 30) {
    add("The disk is nearly full.", `${size(number("disk_free_bytes"))} are left. When it is full, writes are refused.`);
  }
  if (fields.rdb_last_bgsave_status === "err") {
    add("The last checkpoint failed.", "The data is safe in the journal, but a restart takes longer. The server's log has the reason.");
  }
  const limit = number("maxmemory");
  if (limit > 0 && number("used_memory") > 0.95 * limit) {
    const after = {
      spill: "Values move to the disk, and reading them takes longer.",
      noeviction: "Commands that need more memory are refused.",
    };
    add("Memory is full.", `${after[fields.larder_maxmemory_policy] ?? "Keys are removed to make room."} To change that, raise maxmemory.`, "#/keys");
  }
  if (number("connected_clients") > 0.9 * number("maxclients")) {
    add("There are nearly too many connections.", `${count(number("connected_clients"))} of ${count(number("maxclients"))} are in use; further ones are refused. Close some, or raise maxclients.`, "#/activity");
  }
  if (fields.paused_reason && fields.paused_reason !== "none") {
    add("Clients are paused.", "CLIENT PAUSE makes them wait. CLIENT UNPAUSE ends it.", "#/commands");
  }
  return worries;
}

function worryElement(worry) {
  return h("li", {}, h("strong", {}, worry.title), " ", worry.text, worry.href && [" ", h("a", { href: worry.href }, worry.link ?? "Look")]);
}

function busyRow({ name }) {
  const [rate, average, load] = [0, 1, 2].map(() => h("span"));
  const bar = h("span", { class: "bar" });
  const row = h("tr", {}, h("th", { scope: "row" }, h("code", {}, name.toUpperCase())), h("td", { class: "number" }, rate), h("td", { class: "number" }, average), h("td", { class: "load" }, bar, load));
  row.update = (command) => {
    say(rate, command.rate < 10 ? command.rate.toFixed(1) : about(command.rate));
    say(average, duration(command.average));
    say(load, `${command.load < 0.001 ? "< 0.1" : (command.load * 100).toFixed(1)} %`);
    bar.style.inlineSize = `${Math.min(100, command.load * 100)}%`;
  };
  return row;
}
