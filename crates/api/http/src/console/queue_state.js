// The rates and the state of a queue, from successive replies of QSTAT.
//
// The server deletes an empty queue together with its counters. A queue whose consumers take each job at once is empty at
// almost every reading, so its rates are unknown, not zero. That is why no state says that a queue is idle.

import { some } from "./format.js";

/**
 * @typedef {"len" | "leased" | "delayed" | "dead" | "blocked" | "jobs-in" | "jobs-out" | "jobs-done"} Count
 * @typedef {Record<Count, number> & {pause: string, refusal?: string, declared?: {consumers: number}}} Stat
 * @typedef {object} Flow
 * @property {Stat} stat The reading from which the next rates are computed.
 * @property {number} time When it was taken.
 * @property {number | null} in Jobs added per second, or null if that is unknown.
 * @property {number | null} out Jobs delivered per second.
 * @property {number} deliveredAt When a reading last showed a new delivery.
 * @typedef {{weight: number, kind: string, text: string, isStuck?: boolean, mayBeStuck?: boolean}} State
 */

/** Rates are computed from readings that are this far apart. */
const INTERVAL_MS = { least: 1000, most: 60000 };
/** A queue counts as active for this long after a delivery, so that its state does not flicker. */
const ACTIVE_MS = 15000;

/**
 * Whether the counters of `stat` continue those of `old`. If a queue holds only its first jobs in progress, it may have been
 * empty a moment ago.
 * @type {(old: Stat, stat: Stat) => boolean}
 */
const continues = (old, stat) => old["jobs-in"] > 0 && stat["jobs-in"] > stat.leased
  && stat["jobs-in"] >= old["jobs-in"] && stat["jobs-out"] >= old["jobs-out"];

/**
 * Adds a reading to what is known about a queue.
 * @param {Flow | undefined} flow
 * @param {Stat} stat
 * @param {number} time
 * @returns {Flow}
 */
export function nextFlow(flow, stat, time) {
  if (!flow || time - flow.time > INTERVAL_MS.most) return { stat, time, in: null, out: null, deliveredAt: -Infinity };
  if (time - flow.time < INTERVAL_MS.least) return flow;
  const old = flow.stat;
  /** @param {Count} name */
  const rate = (name) => (continues(old, stat) ? (1000 * (stat[name] - old[name])) / (time - flow.time) : null);
  const hasDelivered = stat["jobs-out"] > 0 && stat["jobs-out"] !== old["jobs-out"];
  return { stat, time, in: rate("jobs-in"), out: rate("jobs-out"), deliveredAt: hasDelivered ? time : flow.deliveredAt };
}

/**
 * The state of a queue, in words. A greater weight needs more attention. The server's health report decides whether the
 * queue is stuck.
 * @param {Stat} stat
 * @param {Flow} flow
 * @param {{isListed: boolean, isComplete: boolean}} report What the finding `queue-stuck` says.
 * @returns {State}
 */
export function stateOf(stat, flow, report) {
  if (stat.refusal) return { weight: 5, kind: "bad", text: `Unknown: ${stat.refusal}`, mayBeStuck: true };
  const paused = { in: "Paused: not accepting jobs", out: "Paused: not delivering jobs", all: "Paused" }[stat.pause];
  const hasWorkers = stat.blocked + stat.leased + (stat.declared?.consumers ?? 0) > 0;
  const workers = stat.declared ? "consumers" : "active workers";
  // The report is a few seconds older than the statistics.
  const isWaiting = stat.len > 0 && stat.pause !== "out" && stat.pause !== "all";
  if (isWaiting && report.isListed) return { weight: 4, kind: "bad", text: hasWorkers ? "Stuck" : `Stuck: no ${workers}`, isStuck: true };
  const mayBeStuck = isWaiting && !report.isComplete;
  if (stat.dead > 0) return { weight: 3, kind: "bad", text: some(stat.dead, "dead job"), mayBeStuck };
  if (paused) return { weight: 2, kind: "watch", text: paused, mayBeStuck };
  const isDelivering = flow.time - flow.deliveredAt < ACTIVE_MS;
  if (isDelivering || (stat.leased > 0 && !mayBeStuck)) return { weight: 0, kind: "good", text: "Active" };
  if (isWaiting) return { weight: 1, kind: "watch", text: hasWorkers ? "Jobs are waiting" : `No ${workers}`, mayBeStuck };
  if (hasWorkers) return { weight: 0, kind: "good", text: "Keeping up" };
  return { weight: 0, kind: "", text: stat.delayed > 0 ? some(stat.delayed, "delayed job") : "Empty" };
}
