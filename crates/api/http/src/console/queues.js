// The queue list with each queue's status, and the jobs of one queue.

import { showDialog, button, empty, every, fill, h, list, notice, setText } from "./dom.js";
import { about, count, moment, pathOf, show, some, time, decodePath } from "./format.js";
import { all, may, ServerError, run } from "./server.js";

/** Queues that one page shows, and jobs. */
const ROWS = 100;
/** The previous QSTAT reply of each queue, for computing rates. */
const before = new Map();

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

async function stats(found, signal) {
  const replies = await all(found.map((name) => ["QSTAT", name]), signal);
  const now = Date.now();
  return found.map((name, index) => ({ ...EMPTY, ...replies[index], name })).map((stat) => {
    const key = pathOf(stat.name);
    const old = before.get(key);
    const seconds = old && (now - old.now) / 1000;
    const rate = (field) => (old && seconds < 60 && stat[field] >= old[field] ? (stat[field] - old[field]) / seconds : null);
    const rates = seconds > 1 || !old ? { in: rate("jobs-in"), out: rate("jobs-out"), failed: rate("jobs-died") } : old.rates;
    if (!old || seconds > 1) before.set(key, { ...stat, now, rates });
    return { ...stat, key, rates, state: stateOf(stat, rates) };
  }).sort((one, other) => other.state.weight - one.state.weight || other.len - one.len || (one.key < other.key ? -1 : 1));
}

/** What is wrong with a queue, in words. */
function stateOf(stat, rates) {
  const paused = { in: "Paused: not accepting jobs", out: "Paused: not delivering jobs", all: "Paused" }[stat.pause];
  if (stat.len > 0 && stat.age > 60 && !rates.out && stat.leased === 0 && !paused) return { weight: 4, kind: "bad", text: stat.blocked > 0 ? "Stuck" : "Stuck: no active workers", isStuck: true };
  if (stat.dead > 0) return { weight: 3, kind: "bad", text: some(stat.dead, "dead job") };
  if (paused) return { weight: 2, kind: "watch", text: paused };
  if (stat.len > 0 && stat.age > 300) return { weight: 1, kind: "watch", text: "Slow: jobs wait for minutes" };
  return { weight: 0, kind: "good", text: stat.len + stat.leased > 0 ? "Active" : "Idle" };
}

/** Queues that need attention, for the overview: one entry for each kind of trouble. */
export async function findWarnings() {
  const found = await stats(await names());
  const kinds = [
    [(stat) => stat.state.isStuck, "stuck", "No worker is taking jobs"],
    [(stat) => stat.dead > 0 && !stat.state.isStuck, "failing", "There are dead jobs. Retry or delete them"],
    [(stat) => stat.pause !== "none" && stat.dead === 0 && stat.len > 0, "paused", "Jobs are not delivered until you resume the queue"],
  ];
  return kinds.flatMap(([is, state, advice]) => {
    const worst = found.filter(is);
    if (worst.length === 0) return [];
    const names = worst.slice(0, 3).map((stat) => show(stat.name)).join(", ");
    const isOne = worst.length === 1;
    const [title, href] = isOne ? [`The queue ${names} is ${state}.`, `#/queues/${worst[0].key}`] : [`${count(worst.length)} queues are ${state}.`, "#/queues"];
    return [{ title, text: isOne ? `${advice}.` : `${advice}: ${names}${worst.length > 3 ? " …" : ""}.`, href, link: "View jobs" }];
  });
}

export async function queues(element, [path], signal) {
  if (path) return queue(element, decodePath(path), signal);
  const body = h("tbody");
  const table = h("table", { class: "wide" }, h("thead", {}, h("tr", {},
    ["Queue", "State"].map((name) => h("th", {}, name)),
    ["Waiting", "In progress", "Oldest", "In", "Out"].map((name) => h("th", { class: "number" }, name)))), body);
  const find = h("input", { type: "search", "aria-label": "Find queues", placeholder: "Search queue names", oninput: () => draw() });
  const summary = h("p", { class: "details" });
  const rest = h("p", { class: "soft" });
  const none = h("div");
  fill(element, h("header", {}, h("div", { class: "row" }, h("h1", {}, "Queues"), h("div", { class: "find" }, find)), summary), h("div", { class: "scroll" }, table), none, rest);
  let found = [];

  function draw() {
    const text = find.value.toLowerCase();
    const shown = found.filter((stat) => show(stat.name).toLowerCase().includes(text));
    table.hidden = shown.length === 0;
    find.hidden = found.length < 10;
    const stuck = found.filter((stat) => stat.state.isStuck).length;
    const dead = found.reduce((sum, stat) => sum + stat.dead, 0);
    setText(summary, found.length === 0 ? "" : `${some(found.length, "queue")}. ${stuck > 0 ? `${stuck === 1 ? "One is" : `${stuck} are`} stuck.` : "None is stuck."}${dead > 0 ? ` ${some(dead, "dead job")}.` : ""}`);
    list(body, shown.slice(0, ROWS), (stat) => stat.key, queueRow);
    setText(rest, shown.length > ROWS ? `${count(shown.length - ROWS)} more are not shown. Search for them by name.` : "");
    fill(none, found.length === 0 ? empty("There are no queues.", h("p", {}, "A queue is created with its first job:"), h("pre", {}, "redis-cli ADDJOB mail welcome:7 0\ncurl -d welcome:7 localhost:8080/v1/queues/mail/jobs")) : shown.length === 0 && empty("No matching queues."));
  }

  await every(3, signal, async () => {
    try {
      found = await stats(await names(), signal);
      draw();
    } catch (error) {
      if (!(error instanceof ServerError)) throw error;
      setText(summary, error.message);
    }
  });
}

function queueRow({ name, key }) {
  const state = h("td", {});
  const numbers = [0, 1, 2, 3, 4].map(() => h("td", { class: "number" }));
  const row = h("tr", {}, h("th", { scope: "row" }, h("a", { class: "data", href: `#/queues/${key}` }, show(name))), state, numbers);
  row.update = (stat) => {
    setText(state, stat.state.text);
    state.className = `state ${stat.state.kind}`;
    const texts = [count(stat.len), count(stat.leased), stat.len > 0 ? time(stat.age) : "", perSecond(stat.rates.in), perSecond(stat.rates.out)];
    numbers.forEach((cell, index) => setText(cell, texts[index]));
  };
  return row;
}

const perSecond = (rate) => (rate === null ? "" : rate === 0 ? "0" : `${rate < 10 ? rate.toFixed(1) : about(rate)} /s`);

const STATES = [["dead", "Dead"], ["queued", "Waiting"], ["active", "In progress"], ["delayed", "Delayed"]];

/** One queue: what it holds, and its jobs by their state. */
async function queue(element, name, signal) {
  const exists = await run("QSTAT", name) !== null;
  const [first] = await stats([name]);
  const [mayRevive, mayDrop, mayPause, mayPurge] = await may([["QREVIVE", name], ["DELJOB", `D-0-${show(name)}`], ["PAUSE", name, "state"], ["QPURGE", name]]);
  const back = h("a", { href: "#/queues" }, "All queues");
  if (!exists) {
    fill(element, h("header", {}, back, h("h1", { class: "data" }, show(name))), empty("This queue does not exist.", h("p", {}, "A queue is created with its first job.")));
    return;
  }
  let state = first.dead > 0 ? "dead" : first.len > 0 ? "queued" : first.leased > 0 ? "active" : "queued";
  const facts = h("p", { class: "details" });
  const condition = h("p");
  const tools = h("div", { class: "buttons" });
  const tabs = h("div", { class: "tabs", role: "group", "aria-label": "Jobs by state" });
  const jobs = h("div", { class: "jobs" });
  fill(element, h("header", {}, back, h("h1", { class: "data" }, show(name)), condition, facts, tools), h("section", { class: "content" }, tabs, jobs));

  async function act(text, ...args) {
    try {
      const reply = await run(...args);
      notice(text(reply));
    } catch (error) {
      if (!(error instanceof ServerError)) throw error;
      notice(error.message, "wrong");
    }
    await update();
    await drawJobs();
  }

  function draw(stat) {
    const numbers = { dead: stat.dead, queued: stat.len, active: stat.leased, delayed: stat.delayed };
    setText(condition, stat.state.text);
    condition.className = `state ${stat.state.kind}`;
    setText(facts, `${some(stat["jobs-in"], "job")} added, ${count(stat["jobs-done"])} completed.${stat.len > 0 ? ` The oldest has waited for ${time(stat.age)}.` : ""} ${stat.blocked === 0 ? "No worker is waiting" : some(stat.blocked, "worker is waiting", "workers are waiting")} for jobs.`);
    const isPaused = stat.pause !== "none";
    const wanted = `${stat.dead > 0} ${isPaused} ${stat.len > 0}`;
    if (tools.dataset.for !== wanted) {
      tools.dataset.for = wanted;
      fill(tools,
        mayRevive && stat.dead > 0 && button("Retry all dead jobs", () => act((number) => `Requeued ${some(number, "job")}.`, "QREVIVE", name), "main"),
        mayPause && button(isPaused ? "Resume" : "Pause", () => act(() => (isPaused ? "Delivery resumed." : "Delivery is paused until you press Resume. Producers can still add jobs."), "PAUSE", name, isPaused ? "none" : "out")),
        mayPurge && stat.len + stat.dead > 0 && button("Remove all jobs", async () => {
          if (await showDialog({ title: `Remove all jobs of ${show(name)}?`, text: "Jobs in progress are kept. This cannot be undone.", action: "Remove", kind: "danger" })) act((number) => `Removed ${some(number, "job")}.`, "QPURGE", name);
        }, "careful"));
    }
    const labels = STATES.map(([key, label]) => `${label}: ${count(numbers[key])}`);
    if (tabs.children.length === 0) tabs.append(...STATES.map(([key]) => h("button", { type: "button", onclick: () => { state = key; draw(stat); drawJobs(); } })));
    [...tabs.children].forEach((tab, index) => {
      setText(tab, labels[index]);
      tab.setAttribute("aria-pressed", String(STATES[index][0] === state));
    });
  }

  async function update() {
    const [stat] = await stats([name]);
    if (stat) draw(stat);
  }

  async function drawJobs(more) {
    const body = more?.body ?? h("tbody");
    const foot = more?.foot ?? h("div", { class: "foot" });
    let cursor = more?.cursor ?? "0";
    const wanted = body.children.length + 50;
    do {
      const [next, found] = await run("JSCAN", cursor, "COUNT", 1000, "QUEUE", name, "STATE", state, "REPLY", "all");
      cursor = next;
      body.append(...found.slice(0, 200).map(jobRow));
    } while (cursor !== "0" && body.children.length < wanted);
    if (!more) {
      fill(jobs, body.children.length === 0 ? h("p", { class: "soft" }, "No jobs.") : h("table", {}, h("thead", {}, h("tr", {}, h("th", {}, "Job"), h("th", {}, state === "dead" ? "Error" : "Created"), h("th", { class: "number" }, "Attempts"), h("th", {}, h("span", { class: "unseen" }, "Change")))), body), foot);
      jobs.className = "jobs scroll";
    }
    fill(foot, cursor !== "0" && button("Show more", () => drawJobs({ body, foot, cursor })));
  }

  function jobRow(found) {
    const job = Array.isArray(found) ? Object.fromEntries(Array.from({ length: found.length / 2 }, (_, index) => [found[2 * index], found[2 * index + 1]])) : found;
    const after = state === "dead" ? h("span", { class: "state bad" }, show(job.error) || "Timed out") : [moment(job.ctime), job.error && h("small", {}, `last error: ${show(job.error)}`)];
    return h("tr", {},
      h("th", { scope: "row", class: "word" }, h("span", { class: "data" }, show(job.body).slice(0, 2000)), h("small", {}, job.id, job.worker ? `, worker ${show(job.worker)}` : "")),
      h("td", { class: "word" }, after), h("td", { class: "number" }, count(job.attempts)),
      h("td", { class: "tools" },
        mayRevive && state === "dead" && button("Retry", () => act(() => "Requeued the job.", "ENQUEUE", job.id), "quiet"),
        mayDrop && button("Delete", async () => {
          if (await showDialog({ title: "Delete this job?", text: `${show(job.body).slice(0, 200)} will not be processed. This cannot be undone.`, action: "Delete", kind: "danger" })) act(() => "Deleted the job.", "DELJOB", job.id);
        }, "quiet")));
  }

  draw(first);
  await drawJobs();
  every(3, signal, () => update().catch(() => {}));
}
