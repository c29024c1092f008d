// The Queues page: the list of queues with their state (queue_state.js), and one queue.
//
//   #/queues/NAME         one queue        queue_jobs.js, queue_publish.js
//   #/queues//exchanges   the diagram      queue_exchanges.js, queue_topology.js
//   #/queues//consumers                    queue_consumers.js
//   #/queues//cron                         queue_cron.js

import { button, confirmAction, empty, every, fill, h, notice, setText } from "./dom.js";
import { currentHealth, stuckQueues } from "./findings.js";
import { attempt, tableOf } from "./form.js";
import { about, count, pathOf, show, some, time, decodePath } from "./format.js";
import { liveList } from "./paging.js";
import { consumers, consumerTable } from "./queue_consumers.js";
import { cron, cronJobs } from "./queue_cron.js";
import { exchanges, routesOf } from "./queue_exchanges.js";
import { jobList } from "./queue_jobs.js";
import { addJob, publishCommand, publishMessage } from "./queue_publish.js";
import { sectionHeader } from "./queue_sections.js";
import { nextFlow, stateOf } from "./queue_state.js";
import { fieldText, readTopology } from "./queue_topology.js";
import { all, may, ServerError, run, selected } from "./server.js";

/** What the earlier readings of each queue have shown. */
const flows = new Map();

/** The names of all queues. */
async function names() {
  const found = new Map();
  let cursor = "0";
  do {
    const [next, some] = await run("QSCAN", cursor, "COUNT", 10000);
    for (const name of some) found.set(pathOf(name), name);
    cursor = next;
  } while (cursor !== "0");
  return [...found.values()];
}

/** An empty queue is deleted, and comes back with its next job. Until then, it is shown so. */
const EMPTY = { len: 0, leased: 0, delayed: 0, dead: 0, age: 0, blocked: 0, "jobs-in": 0, "jobs-out": 0, "jobs-done": 0, "jobs-died": 0, pause: "none" };

/** The statistics of these queues, the most urgent first. `declared` has the AMQP queues among them, by their paths. */
async function stats(found, declared) {
  const [replies, health] = await Promise.all([all(found.map((name) => ["QSTAT", name])), currentHealth()]);
  const now = Date.now();
  const stuck = stuckQueues(health, selected.db);
  const fieldsOf = (reply) => (reply instanceof ServerError ? { refusal: reply.message } : reply);
  return found.map((name, index) => {
    const key = pathOf(name);
    const stat = { ...EMPTY, ...fieldsOf(replies[index]), name, key, declared: declared.get(key) };
    const flow = nextFlow(flows.get(`${selected.db}/${key}`), stat, now);
    flows.set(`${selected.db}/${key}`, flow);
    return { ...stat, flow, state: stateOf(stat, flow, { isListed: stuck.paths.has(key), isComplete: stuck.isComplete }) };
  }).sort((one, other) => other.state.weight - one.state.weight || other.len - one.len || (one.key < other.key ? -1 : 1));
}

/** The declared queues of these virtual hosts, by their paths. */
const declaredIn = (vhosts) => new Map(vhosts.flatMap((vhost) => vhost.queues.map((one) => [pathOf(one.key), one])));

/** A sentence about the stuck queues among these. It is empty if nothing is known. */
function stuckSentence(found) {
  const stuck = found.filter((stat) => stat.state.isStuck).length;
  if (found.some((stat) => stat.state.mayBeStuck)) return stuck === 0 ? "" : `At least ${stuck === 1 ? "one is" : `${stuck} are`} stuck.`;
  return stuck === 0 ? "None is stuck." : `${stuck === 1 ? "One is" : `${stuck} are`} stuck.`;
}

const SECTIONS = new Map([["exchanges", exchanges], ["consumers", consumers], ["cron", cron]]);

export async function queues(element, [path, section, ...rest], signal) {
  if (path) return queue(element, decodePath(path), signal);
  // Another database begins the page anew.
  const redraw = () => dispatchEvent(new HashChangeEvent("hashchange"));
  await (SECTIONS.get(section) ?? queueList)(element, rest, signal, redraw);
}

/** As `readTopology`, but a failure is returned, because job queues do not depend on AMQP. */
async function tryTopology(...lists) {
  try {
    return { vhosts: await readTopology(...lists), problem: "" };
  } catch (error) {
    if (!(error instanceof ServerError)) throw error;
    return { vhosts: [], problem: `AMQP declarations are not available: ${error.message}` };
  }
}

/**
 * The statistics of all queues. An empty queue has no key, so QSCAN does not find it. It is listed if it is declared, or if it
 * is among the `listed` ones and a worker waits for it.
 */
async function allStats(listed) {
  const [stored, { vhosts, problem }] = await Promise.all([names(), tryTopology("queues")]);
  const declared = declaredIn(vhosts);
  const keys = new Map([...stored, ...[...declared.values()].map((one) => one.key)].map((name) => [pathOf(name), name]));
  const emptied = listed.filter((stat) => !keys.has(stat.key)).map((stat) => stat.name);
  const found = await stats([...keys.values(), ...emptied], declared);
  return { found: found.filter((stat) => keys.has(stat.key) || stat.blocked > 0), problem };
}

async function queueList(element, _parts, signal, redraw) {
  const body = h("tbody");
  const table = tableOf("Queues", ["Queue", "State", "Waiting#", "In progress#", "Consumers#", "Oldest#", "In#", "Out#"], body);
  table.className = "wide";
  const rows = liveList(body, (stat) => stat.key, queueRow);
  const find = h("input", { type: "search", "aria-label": "Find queues", placeholder: "Search queue names", oninput: () => draw() });
  const search = h("div", { class: "find", hidden: true }, find);
  const summary = h("p", { class: "details" });
  const problem = h("p", { class: "wrong" });
  const none = h("div", { class: "foot" });
  let found = [];

  function draw() {
    const text = find.value.toLowerCase();
    const shown = found.filter((stat) => show(stat.name).toLowerCase().includes(text));
    table.hidden = shown.length === 0;
    search.hidden = found.length < 10 && text === "";
    const dead = found.reduce((sum, stat) => sum + stat.dead, 0);
    setText(summary, found.length === 0 ? "" : [`${some(found.length, "queue")}.`, stuckSentence(found), dead > 0 && `${some(dead, "dead job")}.`].filter(Boolean).join(" "));
    rows.draw(shown);
    fill(none, found.length === 0 ? empty("There are no queues.", h("p", {}, "A queue is created with its first job:"), h("pre", {}, "redis-cli ADDJOB mail welcome:7 0\ncurl -d welcome:7 localhost:8080/v1/queues/mail/jobs")) : shown.length === 0 && empty("No matching queues."));
  }

  async function update() {
    try {
      const latest = await allStats(found);
      found = latest.found;
      setText(problem, latest.problem);
      draw();
    } catch (error) {
      if (!(error instanceof ServerError)) throw error;
      setText(problem, error.message);
    }
  }

  table.hidden = true;
  const [[mayAdd]] = await Promise.all([may([["ADDJOB", "a", "", 0]]), every(3, signal, update)]);
  fill(element, sectionHeader("", redraw, mayAdd && button("Add job", async () => await addJob() && update(), "main")),
    h("section", { class: "content" }, h("div", { class: "row" }, summary, search), problem, h("div", { class: "scroll" }, table), none, rows.foot));
}

function queueRow({ name, key }) {
  const state = h("td", {});
  const numbers = [0, 1, 2, 3, 4, 5].map(() => h("td", { class: "number" }));
  const tag = h("span", { class: "tag" }, "AMQP");
  const row = h("tr", {}, h("th", { scope: "row", class: "word" }, h("a", { class: "data", href: `#/queues/${key}` }, show(name)), " ", tag), state, numbers);
  row.update = (stat) => {
    setText(state, stat.state.text);
    state.className = `state ${stat.state.kind}`;
    tag.hidden = !stat.declared;
    const texts = [count(stat.len), count(stat.leased), stat.declared ? count(stat.declared.consumers) : "", stat.len > 0 ? time(stat.age) : "", perSecond(stat.flow.in), perSecond(stat.flow.out)];
    numbers.forEach((cell, index) => setText(cell, stat.refusal ? "" : texts[index]));
  };
  return row;
}

const perSecond = (rate) => (rate === null ? "" : rate === 0 ? "0" : `${rate < 10 ? rate.toFixed(1) : about(rate)} /s`);

const STATES = [["dead", "Dead"], ["queued", "Waiting"], ["active", "In progress"], ["delayed", "Delayed"]];

/** How an AMQP client has declared a queue. */
function declarationOf(vhost, declared) {
  const facts = [`AMQP virtual host ${vhost.name}`, declared.durable ? "durable" : "transient", declared.exclusive && "exclusive", declared.auto_delete && "auto-delete",
    declared.policy && `policy ${declared.policy}`, ...Object.entries(declared.arguments).map(([name, value]) => `${name}=${fieldText(value)}`)];
  return h("p", { class: "buttons tags" }, facts.filter(Boolean).map((fact) => h("span", { class: "tag" }, show(fact))));
}

/** One queue: what it holds, its jobs by their state, and what is attached to it. */
async function queue(element, name, signal) {
  const [stored, { vhosts }, [mayRevive, mayPause, mayPurge, mayAdd, mayPublish, mayListCron, mayAddCron]] = await Promise.all([
    run("QSTAT", name), tryTopology("queues", "bindings", "consumers"),
    may([["QREVIVE", name], ["PAUSE", name, "state"], ["QPURGE", name], ["ADDJOB", name, "", 0], publishCommand(name), ["QREPEAT", name], ["QREPEAT", name, "a", "OFF"]]),
  ]);
  const [first] = await stats([name], declaredIn(vhosts));
  const isIt = (one) => pathOf(one.key) === first.key;
  const vhost = vhosts.find((one) => one.queues.some(isIt));
  const declared = vhost?.queues.find(isIt);
  // The address does not name the database, and another one can have a queue of the same name.
  const back = h("a", { href: "#/queues" }, `All queues of database ${selected.db}`);
  if (stored === null && !declared) {
    fill(element, h("header", {}, back, h("h1", { class: "data" }, show(name))), empty("This queue does not exist.", h("p", {}, "A queue is created with its first job.")));
    return;
  }
  let state = first.dead > 0 ? "dead" : first.len > 0 ? "queued" : first.leased > 0 ? "active" : first.delayed > 0 ? "delayed" : "queued";
  let listing = new AbortController();
  const facts = h("p", { class: "details" });
  const condition = h("p");
  const tools = h("div", { class: "buttons" });
  const tabs = h("div", { class: "tabs", role: "group", "aria-label": "Jobs by state" }, STATES.map(([key]) => button("", () => { state = key; drawJobs(); attempt(update); })));
  const jobs = h("div", { class: "jobs" });
  const subscribed = consumerTable(declared && vhost.prefix + declared.name);
  const noConsumers = h("p", { class: "soft" }, "This queue has no consumers.");
  const scheduled = mayListCron && cronJobs(name, signal);
  fill(element, h("header", {}, back, h("h1", { class: "data" }, show(name)), condition, facts, declared && declarationOf(vhost, declared), tools),
    h("section", { class: "content" }, tabs, jobs),
    declared && [h("section", { class: "content" }, h("h2", {}, "Consumers"), subscribed.element, noConsumers), routesOf(vhost, declared)],
    scheduled && h("section", { class: "content" }, h("div", { class: "buttons" }, h("h2", {}, "Cron jobs"), mayAddCron && scheduled.add), scheduled.element));

  const refresh = () => attempt(() => Promise.all([update(), drawJobs()]));

  async function act(text, ...args) {
    await attempt(async () => notice(text(await run(...args))));
    await refresh();
  }

  function draw(stat) {
    const numbers = { dead: stat.dead, queued: stat.len, active: stat.leased, delayed: stat.delayed };
    setText(condition, stat.state.text);
    condition.className = `state ${stat.state.kind}`;
    if (stat.refusal) return;
    setText(facts, `${some(stat["jobs-in"], "job")} added, ${count(stat["jobs-done"])} completed.${stat.len > 0 ? ` The oldest has waited for ${time(stat.age)}.` : ""} ${stat.blocked === 0 ? "No worker is waiting" : some(stat.blocked, "worker is waiting", "workers are waiting")} for jobs.`);
    const [isPaused, hasRemovable] = [stat.pause !== "none", stat.len + stat.dead + stat.delayed > 0];
    const wanted = `${stat.dead > 0} ${isPaused} ${hasRemovable}`;
    if (tools.dataset.for !== wanted) {
      tools.dataset.for = wanted;
      fill(tools,
        mayRevive && stat.dead > 0 && button("Retry all dead jobs", () => act((number) => `Requeued ${some(number, "job")}.`, "QREVIVE", name), "main"),
        // The routing key of a message must be text.
        declared && typeof name === "string"
          ? mayPublish && button("Publish message", async () => await publishMessage(vhost, { queue: declared.name }) && refresh())
          : mayAdd && button("Add job", async () => await addJob(name) && refresh()),
        mayPause && button(isPaused ? "Resume" : "Pause", () => act(() => (isPaused ? "Delivery resumed." : "Delivery is paused until you press Resume. Producers can still add jobs."), "PAUSE", name, isPaused ? "none" : "out")),
        mayPurge && hasRemovable && button("Remove all jobs", async () => {
          if (await confirmAction(`Remove all jobs of ${show(name)} in database ${selected.db}?`, "Remove", "Jobs in progress are kept. This cannot be undone.")) act((number) => `Removed ${some(number, "job")}.`, "QPURGE", name);
        }, "careful"));
    }
    STATES.forEach(([key, label], index) => setText(tabs.children[index], `${label}: ${count(numbers[key])}`));
  }

  function drawConsumers(latest) {
    const consumers = subscribed.draw(latest);
    noConsumers.hidden = consumers > 0;
    return consumers;
  }

  async function update() {
    const current = new Map();
    if (declared) current.set(first.key, { ...declared, consumers: drawConsumers(await readTopology("consumers")) });
    const [stat] = await stats([name], current);
    draw(stat);
  }

  function drawJobs() {
    STATES.forEach(([key], index) => tabs.children[index].setAttribute("aria-pressed", String(key === state)));
    listing.abort();
    listing = new AbortController();
    const found = jobList(name, state, AbortSignal.any([signal, listing.signal]), update);
    fill(jobs, found.element);
    return found.ready;
  }

  draw(first);
  if (declared) drawConsumers(vhosts);
  await Promise.all([drawJobs(), scheduled.ready]);
  every(3, signal, () => update().catch((error) => {
    if (!(error instanceof ServerError)) throw error;
  }));
}
