// The server's metrics as a time series. The samples are kept when the user leaves the overview.

import { time as timeSpan } from "./format.js";
import { all, fieldsOf, partsOf, ServerError } from "./server.js";

/** Samples that are kept: ten minutes. */
const KEPT = 420;
/** Percentiles of fewer commands say nothing. */
const MEASURED = 20;
export const samples = [];
let last = null;

const SECTIONS = ["server", "clients", "memory", "persistence", "stats", "replication", "errorstats", "cluster", "keyspace", "commandstats", "nodes"];

/** Takes a sample. Returns the fields of INFO, and what each command did since the sample before. */
export async function measure() {
  const isFirst = last === null;
  const [info, histogram] = await all([["INFO", ...SECTIONS, ...(isFirst ? ["history"] : [])], ["LATENCY", "HISTOGRAM"]]);
  if (info instanceof ServerError) throw info;
  const time = Date.now();
  const fields = fieldsOf(info);
  const buckets = histogram instanceof ServerError ? {} : histogram;
  const now = { time, run: fields.run_id, calls: Number(fields.total_commands_processed), forwarded: Number(fields.larder_commands_forwarded ?? 0), buckets, commands: commandsOf(fields) };
  // A restart sets all counters to zero.
  if (isFirst) samples.push(...past(fields));
  const before = last !== null && last.run === now.run && last.calls <= now.calls && time - last.time < 60000 ? last : null;
  last = now;
  const seconds = before && (time - before.time) / 1000;
  const sample = {
    time,
    // The console's own commands do not count. Those that pass through this node to a leader do.
    requests: before && (Math.max(0, now.calls - before.calls - 2 - (healthCalls(now) - healthCalls(before))) + Math.max(0, now.forwarded - before.forwarded)) / seconds,
    ...(before && percentiles(before.buckets, buckets)),
    memory: Number(fields.used_memory),
    disk: Number(fields.aof_current_size),
    clients: Number(fields.connected_clients),
  };
  // The first one has no rates, which would leave a gap in the lines.
  if (before || samples.length === 0) samples.push(sample);
  samples.splice(0, samples.length - KEPT);
  return { fields, commands: before ? busiest(before.commands, now.commands, seconds) : [] };
}

/** The last backup and the recoverable times, from INFO PERSISTENCE. Times are written as `larder restore --until` takes them. */
export function recoverySentence(fields) {
  const [newest, from, until] = ["backup_newest_time", "archive_from_time", "archive_until_time"].map((name) => Number(fields[name] ?? 0));
  const utc = (seconds) => new Date(seconds * 1000).toISOString().replace(".000", "");
  const backup = newest > 0 ? `Last backup: ${utc(newest)} (${timeSpan(Date.now() / 1000 - newest)} ago).` : "No backup is known.";
  if (fields.archive_status === "off") return `${backup} Point-in-time recovery is off.`;
  return `${backup} ${from > 0 && from <= until ? `Recoverable from ${utc(from)} to ${utc(until)}.` : "The recoverable times are not known yet."}`;
}

const healthCalls = (measured) => measured.commands.get("health")?.calls ?? 0;

/** What the server has measured before somebody looked. */
function past(fields) {
  const lines = Object.entries(fields).filter(([name]) => name.startsWith("sample_"));
  return lines.map(([name, text]) => {
    const { commands, forwarded = 0, p50, p99, memory, disk, clients } = partsOf(text);
    const number = (value) => (value === undefined ? null : Number(value));
    return { time: Number(name.slice(7)), requests: Number(commands) + Number(forwarded), half: number(p50), most: number(p99), memory: Number(memory), disk: Number(disk), clients: Number(clients) };
  });
}

function commandsOf(fields) {
  const commands = new Map();
  for (const [name, text] of Object.entries(fields)) {
    if (!name.startsWith("cmdstat_")) continue;
    const { calls, usec, failed_calls: failed } = partsOf(text);
    commands.set(name.slice(8).replace("|", " "), { calls: Number(calls), time: Number(usec), failed: Number(failed) });
  }
  return commands;
}

/** What the console itself runs for this page; it would only confuse. */
const OWN = new Set(["health", "info", "latency histogram"]);

function busiest(before, now, seconds) {
  const rows = [];
  for (const [name, command] of now) {
    const old = before.get(name) ?? { calls: 0, time: 0, failed: 0 };
    const calls = command.calls - old.calls;
    if (calls > 0 && !OWN.has(name)) {
      rows.push({ name, rate: calls / seconds, average: (command.time - old.time) / calls, load: (command.time - old.time) / seconds / 1e6, failed: (command.failed - old.failed) / seconds });
    }
  }
  return rows.sort((one, other) => other.load - one.load);
}

/**
 * Half of the commands between two histograms took at most `half` microseconds, 99 of 100 took at most `most`. Each
 * histogram counts the calls up to 1, 2, 4, 8 … microseconds.
 */
function percentiles(before, now) {
  const counts = new Map();
  for (const [name, { histogram_usec: buckets }] of Object.entries(now)) {
    if (OWN.has(name.replace("|", " "))) continue;
    const old = new Map(before[name]?.histogram_usec);
    let [sum, sumOld] = [0, 0];
    for (const [limit, count] of buckets) {
      const countOld = old.get(limit) ?? sumOld;
      counts.set(limit, (counts.get(limit) ?? 0) + count - sum - (countOld - sumOld));
      [sum, sumOld] = [count, countOld];
    }
  }
  const limits = [...counts.entries()].sort(([one], [other]) => one - other);
  const total = limits.reduce((sum, [, count]) => sum + count, 0);
  const within = (share) => {
    let seen = 0;
    for (const [limit, count] of limits) {
      if (count > 0 && seen + count >= share * total) return limit * (0.5 + (0.5 * (share * total - seen)) / count);
      seen += count;
    }
    return null;
  };
  return total >= MEASURED ? { half: within(0.5), most: within(0.99) } : { half: null, most: null };
}
