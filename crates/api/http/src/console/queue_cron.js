// Lists, adds and deletes cron jobs, of all queues or of one.

import { button, confirmAction, empty, fill, h, notice } from "./dom.js";
import { attempt, submitForm } from "./form.js";
import { moment, pathOf, show } from "./format.js";
import { pagedList, stackedTable } from "./paging.js";
import { sectionHeader } from "./queue_sections.js";
import { all, may, run, ServerError } from "./server.js";

/**
 * @import { Bytes } from "./queue_topology.js"
 * @typedef {{queue: Bytes, name: Bytes, cron: string, zone: string, job: Bytes, next: number}} CronJob
 */

/** Queues that one step asks for their cron jobs. */
const QUEUES_AT_ONCE = 500;

/**
 * Reads the cron jobs of these queues. Leaves out queues that the user may not read, and keys of other types.
 * @param {Bytes[]} queues
 * @returns {Promise<CronJob[]>}
 */
async function readJobs(queues) {
  const replies = await all(queues.map((queue) => ["QREPEAT", queue]));
  const errors = replies.filter((reply) => reply instanceof ServerError);
  const failure = errors.length === queues.length ? errors[0] : errors.find(({ code }) => code !== "NOPERM" && code !== "WRONGTYPE");
  if (failure) throw failure;
  return replies.flatMap((jobs, index) => (Array.isArray(jobs) ? jobs.map((job) => ({ ...job, queue: queues[index] })) : []));
}

/**
 * Asks for a cron job and adds it.
 * @param {Bytes} [queue] By default, the form asks for the queue.
 */
function addCronJob(queue) {
  const fields = [
    ...(queue === undefined ? [{ name: "queue", label: "Queue", required: true }] : []),
    { name: "name", label: "Name", required: true },
    { name: "cron", label: "Schedule", required: true, placeholder: "30 2 * * *", note: "Minute, hour, day, month and weekday, as in a crontab." },
    { name: "zone", label: "Time zone", required: true, value: Intl.DateTimeFormat().resolvedOptions().timeZone },
    { name: "body", label: "Body", large: true },
  ];
  return submitForm({ title: "New cron job", fields, action: "Create" }, async (values) => {
    const target = queue ?? values.queue;
    const [existing] = await all([["QREPEAT", target]]);
    const exists = Array.isArray(existing) && existing.some((job) => job.name === values.name);
    if (exists && !await confirmAction(`Replace the cron job ${show(values.name)}?`, "Replace", "Its schedule, body and options are lost.")) return false;
    const next = await run("QREPEAT", target, values.name, values.body, "CRON", values.cron, "ZONE", values.zone);
    notice(`The first run is at ${moment(next)}.`);
  });
}

/**
 * A list of cron jobs, and the button that adds one.
 * @param {Bytes | undefined} queue Undefined for all queues.
 * @param {AbortSignal} signal
 */
export function cronJobs(queue, signal) {
  const element = h("div");

  /** @type {(job: CronJob, mayDelete: boolean) => HTMLElement} */
  const row = (job, mayDelete) => h("tr", {},
    h("th", { scope: "row", class: "word" }, h("span", { class: "data" }, show(job.name)),
      queue === undefined && h("small", {}, "in ", h("a", { class: "data", href: `#/queues/${pathOf(job.queue)}` }, show(job.queue)))),
    h("td", { class: "unbroken" }, h("span", { class: "data" }, show(job.cron)), h("small", { class: "below" }, show(job.zone))),
    h("td", { class: "unbroken", "data-label": "next" }, moment(job.next)),
    h("td", { class: "word data body" }, show(job.job)),
    h("td", { class: "tools" }, mayDelete && button("Delete", async (/** @type {Event} */ event) => {
      const line = /** @type {Element} */ (event.target).closest("tr");
      if (!await confirmAction(`Delete the cron job ${show(job.name)}?`, "Delete", "Jobs that it has already added are kept.")) return;
      if (await attempt(() => run("QREPEAT", job.queue, job.name, "OFF"))) line?.remove();
    }, "quiet")));

  function draw() {
    const body = h("tbody");
    const seen = new Set();
    let cursor = "0";
    const list = pagedList(stackedTable("Cron jobs", ["Name", "Schedule", "Next run", "Body", ""], body), body, {
      async read() {
        if (queue !== undefined) return { items: await readJobs([queue]), isLast: true };
        /** @type {[string, Bytes[]]} */
        const [next, names] = await run("QSCAN", cursor, "COUNT", QUEUES_AT_ONCE);
        // A scan may return a name twice.
        const items = await readJobs(names.filter((name) => !seen.has(pathOf(name))));
        for (const name of names) seen.add(pathOf(name));
        cursor = next;
        return { items, isLast: next === "0" };
      },
      async rows(jobs) {
        const permitted = await may(jobs.map((job) => ["QREPEAT", job.queue, job.name, "OFF"]));
        return jobs.map((job, index) => row(job, permitted[index]));
      },
      none: queue === undefined ? empty("There are no cron jobs.", h("p", {}, "A cron job adds a job to a queue on a schedule.")) : h("p", { class: "soft" }, "This queue has no cron jobs."),
    }, signal);
    fill(element, list.element);
    return list.ready;
  }

  const add = button("New cron job", async () => await addCronJob(queue) && draw(), queue === undefined ? "main" : "quiet");
  return { element, add, ready: draw() };
}

/**
 * The section "Cron jobs".
 * @param {HTMLElement} element
 * @param {string[]} _parts
 * @param {AbortSignal} signal
 * @param {() => unknown} redraw
 */
export async function cron(element, _parts, signal, redraw) {
  const jobs = cronJobs(undefined, signal);
  const [[mayAdd]] = await Promise.all([may([["QREPEAT", "a", "a", "OFF"]]), jobs.ready]);
  fill(element, sectionHeader("cron", redraw, mayAdd && jobs.add), jobs.element);
}
