// The server's health report: polls /v1/health, and draws its findings. The server decides what is a problem.

import { fill, h, list, setText } from "./dom.js";
import { count, pathOf, show } from "./format.js";
import { request, select, ServerError } from "./server.js";

/**
 * @typedef {{db: number, name: string | {base64: string}}} Queue
 * @typedef {object} Finding
 * @property {string} code
 * @property {"notice" | "warning" | "critical"} severity
 * @property {number | null} member
 * @property {string} summary
 * @property {string} advice Commands and settings are in backticks.
 * @property {string | null} detail
 * @property {Queue[]} queues
 * @property {{bucket: string, name: string | {base64: string}}[]} [blobs]
 * @property {string | null} [cause] Set for a symptom, which follows its cause in the report.
 * @property {Finding[]} [symptoms] Set by `grouped`.
 * @typedef {{member: number, role: string, state: string, host: string, port: number}} Member
 * @typedef {object} Health
 * @property {"ok" | "warning" | "critical" | "unknown"} status
 * @property {number | null} member The node that made the report.
 * @property {Finding[]} findings
 * @property {Member[] | null} members
 * @property {string} [error] Why the status is unknown.
 */

const POLL_MS = 2000;
const TIMEOUT_MS = 6000;
/** The server lists at most this many queues in a finding. */
const QUEUES_LISTED_MAX = 20;
const NUMBERS = ["No", "One", "Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine"];
/** The page with more about a finding, by a word of its code. */
const LINKS = [[/quorum|member|link|replica-|blobs-un|health/, "#/nodes", "View nodes"], [/memory|connections|slow/, "#/activity", "View activity"], [/quota/, "#/quotas", "View quotas"]];

/** @type {Set<(health: Health) => void>} */
const listeners = new Set();
let polling = new AbortController();
/** @type {Promise<Health>} */
let latest = Promise.resolve(unknown("It has not been checked yet."));

/** @type {(error: string) => Health} */
function unknown(error) {
  return { status: "unknown", member: null, findings: [], members: null, error };
}

/** @returns {Promise<Health>} */
async function load() {
  try {
    return await (await request("/v1/health", { signal: AbortSignal.timeout(TIMEOUT_MS) })).json();
  } catch (error) {
    const isDenied = error instanceof ServerError && error.status === 403;
    return unknown(isDenied ? "You do not have permission to run HEALTH." : error instanceof Error ? error.message : String(error));
  }
}

/** Polls as the current user, until `stopPolling` is called. */
export function startPolling() {
  stopPolling();
  polling = new AbortController();
  const { signal } = polling;
  /** @param {Promise<Health>} loading */
  async function publish(loading) {
    const health = await loading;
    if (signal.aborted) return;
    latest = loading;
    for (const listener of [...listeners]) listener(health);
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
    if (document.hidden) await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    if (!signal.aborted) publish(load());
  }
  latest = load();
  publish(latest);
}

export function stopPolling() {
  polling.abort();
}

/** Returns the last report. It waits only for the first one. */
export const currentHealth = () => latest;

/**
 * Calls `listener` with the last report, and with each later one until `signal` ends it.
 * @param {(health: Health) => void} listener
 * @param {AbortSignal} [signal]
 */
export async function onHealth(listener, signal) {
  const health = await latest;
  if (signal?.aborted) return;
  listeners.add(listener);
  signal?.addEventListener("abort", () => listeners.delete(listener));
  listener(health);
}

/** @type {(health: Health) => boolean} */
export const lacksQuorum = (health) => health.findings.some((finding) => finding.code === "no-quorum");

/**
 * The stuck queues of a database. `isComplete` is false if there may be others.
 * @param {Health} health
 * @param {number} db
 */
export function stuckQueues(health, db) {
  const listed = health.findings.find((finding) => finding.code === "queue-stuck")?.queues ?? [];
  const paths = new Set(listed.filter((queue) => queue.db === db).map((queue) => pathOf(queue.name)));
  return { paths, isComplete: health.status !== "unknown" && listed.length < QUEUES_LISTED_MAX };
}

/**
 * The causes, each with its symptoms. Similar symptoms become one.
 * @param {Health} health
 */
export function grouped(health) {
  /** @type {{cause: Finding, kinds: Finding[][]}[]} */
  const groups = [];
  for (const finding of health.findings) {
    const kinds = finding.cause ? groups.at(-1)?.kinds : undefined;
    const similar = kinds?.find(([first]) => first.code === finding.code && first.advice === finding.advice);
    if (similar) similar.push(finding);
    else if (kinds) kinds.push([finding]);
    else groups.push({ cause: finding, kinds: [] });
  }
  /** @type {(similar: Finding[]) => Finding} */
  const merged = ([first, ...rest]) => (rest.length === 0 ? first : { ...first, summary: `${first.summary} (${count(rest.length)} more like this)` });
  return groups.map(({ cause, kinds }) => ({ ...cause, symptoms: kinds.map(merged) }));
}

/** @type {(health: Health) => Finding[]} */
export const problemsOf = (health) => grouped(health).filter((finding) => finding.severity !== "notice");

/**
 * The state in one sentence.
 * @param {Health} health
 */
export function headline(health) {
  if (health.status === "unknown") return "The health of the server is unknown.";
  const { length } = problemsOf(health);
  return length === 0 ? "No problems detected." : length === 1 ? "One thing needs attention." : `${NUMBERS[length] ?? count(length)} things need attention.`;
}

/** @type {(text: string) => (string | HTMLElement)[]} */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part));

/** @type {(queue: Queue, text: string) => HTMLElement} */
const queueLink = ({ db, name }, text) => h("a", { href: `#/queues/${pathOf(name)}`, onclick: () => select(db) }, text);

/** @type {(finding: Finding, isFull: boolean) => unknown} */
function links({ code, queues }, isFull) {
  if (queues.length === 1) return queueLink(queues[0], "View jobs");
  if (queues.length > 1 && isFull) return h("span", { class: "queue-links" }, queues.map((queue) => queueLink(queue, `${show(queue.name)}${queue.db === 0 ? "" : ` (database ${queue.db})`}`)));
  if (queues.length > 1) return h("a", { href: "#/health" }, "View queues");
  const [, href, text] = LINKS.find(([pattern]) => code.match(pattern)) ?? [];
  return href && h("a", { href }, text);
}

/** @type {(finding: Finding, isFull: boolean) => HTMLElement} */
function findingElement(finding, isFull) {
  const { code, severity, advice } = finding;
  const [summary, detail, more] = [h("strong"), h("small", { class: "data" }), h("span")];
  const [blobs, symptoms] = [h("p", { class: "data" }), findingList(isFull, "Likely effects")];
  const element = h("li", { class: `finding ${severity}-finding`, "data-code": code },
    h("span", { class: "severity" }, severity),
    h("div", {}, h("p", {}, summary, " ", detail), blobs, h("p", {}, withCode(advice), " ", more)),
    isFull && h("span", { class: "tag" }, code), symptoms.element);
  let linked = "";
  /** @param {Finding} now */
  const update = (now) => {
    setText(summary, now.queues.length > 0 ? now.summary : now.summary.replaceAll("`", ""));
    setText(detail, now.detail ?? "");
    setText(blobs, (now.blobs ?? []).map(({ bucket, name }) => `${bucket}/${show(name)}`).join(", "));
    symptoms.draw(now.symptoms ?? []);
    if (linked !== JSON.stringify(now.queues)) fill(more, links(now, isFull));
    linked = JSON.stringify(now.queues);
  };
  return Object.assign(element, { update });
}

/**
 * A list of findings. With `isFull`, it also shows their codes and links to all their queues.
 * @param {boolean} [isFull]
 * @param {string} [label]
 * @returns {{element: HTMLElement, draw: (findings: Finding[]) => void}}
 */
export function findingList(isFull = false, label = "Findings") {
  const element = h("ul", { class: "findings", "aria-label": label, hidden: true });
  /** @param {Finding[]} findings */
  function draw(findings) {
    element.hidden = findings.length === 0;
    const keyOf = (/** @type {Finding} */ finding) => `${finding.code} ${findings.filter(({ code }) => code === finding.code).indexOf(finding)} ${finding.advice}`;
    list(element, findings, keyOf, (/** @type {Finding} */ finding) => findingElement(finding, isFull));
  }
  return { element, draw };
}
