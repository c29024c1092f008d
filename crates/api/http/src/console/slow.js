// Explains the cause of each slow command and suggests a remedy.

import { count } from "./format.js";
import { all, ServerError } from "./server.js";

/** The parts of a command's time, as SLOWLOG WHY names them. */
const REASONS = {
  "working-us": ["spent its time executing", "request less data at a time. Use ranges and HSCAN, and avoid KEYS."],
  "lock-us": ["waited for a lock", "look for a long-running command or script on the same keys."],
  "disk-us": ["waited for the disk", "values that spilled to disk are slower to read. Raise maxmemory or use a faster disk."],
  "sync-us": ["waited for fsync", "sync=always requires this. Use a faster disk or sync=everysec."],
  "network-us": ["waited for replication", "check for a slow node or high network latency."],
};

/** What most of the time went into: {name, did, helps, time}. `helps` goes on after a colon. */
export function reasonOf(entry) {
  const [name, [did, helps]] = Object.entries(REASONS).reduce((most, reason) => (entry[reason[0]] > entry[most[0]] ? reason : most));
  return { name, did, helps, time: entry[name] };
}

/** Seconds that the overview looks back, and the number of slow commands from which on it says so. */
const RECENT = { seconds: 300, least: 20 };

/** Whether many commands were slow lately, for the overview. */
export async function findWarnings() {
  const [log, now] = await all([["SLOWLOG", "WHY", 100], ["TIME"]]);
  if (log instanceof ServerError || now instanceof ServerError) return [];
  const recent = log.filter((entry) => entry.timestamp > Number(now[0]) - RECENT.seconds);
  if (recent.length < RECENT.least) return [];
  const sums = new Map();
  for (const reason of recent.map(reasonOf)) sums.set(reason.name, { ...reason, time: reason.time + (sums.get(reason.name)?.time ?? 0) });
  const worst = [...sums.values()].reduce((most, reason) => (reason.time > most.time ? reason : most));
  return [{ title: "Many commands are slow.", text: `Of ${count(recent.length)} in the last five minutes, most ${worst.did}: ${worst.helps}`, href: "#/activity" }];
}
