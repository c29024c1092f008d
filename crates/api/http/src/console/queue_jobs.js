// The jobs of one queue in one state, and the headers of each.

import { button, confirmAction, h, notice } from "./dom.js";
import { attempt } from "./form.js";
import { count, moment, pathOf, show, time } from "./format.js";
import { PAGE, pagedList, stackedTable } from "./paging.js";
import { fieldText } from "./queue_topology.js";
import { all, may, request, run, selected, ServerError } from "./server.js";

/**
 * @import { Bytes } from "./queue_topology.js"
 * @typedef {{id: Bytes, key: Bytes, body: Bytes, error: Bytes, worker: Bytes, state: string, ctime: number, attempts: number, priority: number, ttl: number}} Job
 * @typedef {{mayRetry: boolean, mayDelete: boolean}} Permissions
 */

/** Jobs that one step examines at most. The first steps are smaller, because they usually fill the page. */
const STEP_MAX = 20000;
/** Characters of a body that a row shows, and that its details show. */
const BODY = { row: 200, details: 1 << 16 };

/**
 * The beginning of a body.
 * @param {Bytes} body
 * @param {number} length A multiple of 4.
 */
function beginning(body, length) {
  const stored = typeof body === "string" ? body : body.base64;
  const part = stored.slice(0, length);
  return show(typeof body === "string" ? part : { base64: part }) + (stored.length > length ? "…" : "");
}

/**
 * Keeps the digits of an integer that a double would round.
 * @param {string} _name
 * @param {unknown} value
 * @param {{source?: string}} [context]
 */
const exactly = (_name, value, context) => (Number.isInteger(value) && !Number.isSafeInteger(value) ? context?.source ?? value : value);

/**
 * @param {string} title
 * @param {[string, unknown][]} entries
 */
const definitions = (title, entries) => entries.length > 0 && h("section", { "aria-label": title }, h("h2", {}, title),
  h("dl", { class: "pairs" }, entries.map(([name, value]) => [h("dt", {}, show(name)), h("dd", { class: "data" }, show(fieldText(value)))])));

/**
 * The row below a job, with its options, AMQP properties and headers. Reading them does not deliver the job.
 * @param {Job} job
 */
async function detailsRow(job) {
  let [text, problem] = ["{}", ""];
  try {
    text = await (await request(`/v1/jobs/${pathOf(job.id)}/properties?db=${selected.db}`)).text();
  } catch (error) {
    if (!(error instanceof ServerError)) throw error;
    problem = error.message;
  }
  const { exchange, routing_key: key, properties: { headers = {}, ...properties } = {} } = JSON.parse(text, exactly);
  const facts = { created: moment(job.ctime), priority: job.priority, "deduplication key": show(job.key), "expires in": job.ttl >= 0 && time(job.ttl), exchange, "routing key": exchange && key };
  return h("tr", { class: "expanded" }, h("td", { colspan: 4 }, h("div", { class: "groups" },
    definitions("Job", Object.entries(facts).filter(([, value]) => value || value === 0)),
    definitions("Properties", Object.entries(properties)),
    definitions("Headers", Object.entries(headers)) || h("section", {}, h("h2", {}, "Headers"), h("p", { class: "soft" }, problem || "None."))),
  beginning(job.body, BODY.row) !== beginning(job.body, BODY.details) && h("pre", {}, beginning(job.body, BODY.details))));
}

/**
 * @param {Job} job
 * @param {Permissions} permissions
 * @param {() => unknown} onChange
 */
function jobRow(job, { mayRetry, mayDelete }, onChange) {
  /** @type {HTMLElement | null} */
  let details = null;

  async function toggle() {
    toggler.disabled = true;
    details?.remove();
    if (details) details = null;
    else await attempt(async () => row.after(details = await detailsRow(job)));
    toggler.disabled = false;
    toggler.ariaExpanded = String(details !== null);
    toggler.focus();
  }

  /** @type {(command: string, done: string) => Promise<boolean>} */
  const change = (command, done) => attempt(async () => {
    notice(await run(command, job.id) > 0 ? done : "Another client has changed the job.");
    details?.remove();
    row.remove();
    await onChange();
  });

  const toggler = h("button", { type: "button", class: "quiet", "aria-expanded": "false", onclick: toggle }, "Details");
  const isDead = job.state === "dead";
  const row = h("tr", {},
    h("th", { scope: "row", class: "word" }, h("span", { class: "data" }, beginning(job.body, BODY.row)), h("small", {}, show(job.id), job.worker ? `, worker ${show(job.worker)}` : "")),
    h("td", { class: "word outcome" }, isDead ? h("span", { class: "state bad" }, show(job.error) || "Timed out") : [moment(job.ctime), job.error && h("small", {}, `last error: ${show(job.error)}`)]),
    h("td", { class: "number", "data-label": "attempts" }, count(job.attempts)),
    h("td", { class: "tools" }, toggler,
      mayRetry && isDead && button("Retry", () => change("ENQUEUE", "Requeued the job."), "quiet"),
      mayDelete && button("Delete", async () => {
        if (await confirmAction("Delete this job?", "Delete", `${beginning(job.body, BODY.row)} will not be processed. This cannot be undone.`)) change("DELJOB", "Deleted the job.");
      }, "quiet")));
  return row;
}

/**
 * Lists jobs. The scan returns only IDs, so only the bodies of the shown jobs are transferred.
 * @param {Bytes} queue
 * @param {string} state
 * @param {AbortSignal} signal
 * @param {() => unknown} onChange Called after the user has retried or deleted a job.
 */
export function jobList(queue, state, signal, onChange) {
  const body = h("tbody");
  let [cursor, step, examined] = ["0", 2 * PAGE, 0];
  return pagedList(stackedTable("Jobs", ["Job", state === "dead" ? "Error" : "Created", "Attempts#", ""], body), body, {
    async read() {
      /** @type {[string, Bytes[]]} */
      const [next, ids] = await run("JSCAN", cursor, "COUNT", step, "QUEUE", queue, "STATE", state);
      [cursor, examined, step] = [next, examined + step, ids.length < PAGE ? Math.min(STEP_MAX, 4 * step) : step];
      return { items: ids, isLast: next === "0" };
    },
    async rows(ids) {
      if (ids.length === 0) return [];
      const [jobs, [mayRetry, mayDelete]] = await Promise.all([all(ids.map((id) => ["SHOW", id])), may([["ENQUEUE", ids[0]], ["DELJOB", ids[0]]])]);
      const refusal = jobs.find((job) => job instanceof ServerError);
      if (refusal) throw refusal;
      // A worker may have taken or finished a job since the scan.
      return jobs.filter((job) => job?.state === state).map((job) => jobRow(job, { mayRetry, mayDelete }, onChange));
    },
    none: h("p", { class: "soft" }, "No jobs."),
    progress: () => `Examined ${count(examined)} jobs so far.`,
  }, signal);
}
