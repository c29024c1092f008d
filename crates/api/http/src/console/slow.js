// Slow commands: in words, what each of them has waited for, and what helps.

import { count } from "./format.js";
import { all, Refused } from "./server.js";

/** The parts of a command's time, as SLOWLOG WHY names them. */
const REASONS = {
  "working-us": ["had much to do", "ask for less at a time: a range of a list, HSCAN, no KEYS."],
  "lock-us": ["waited for another command on the same keys", "look for a long command or script among the others here."],
  "disk-us": ["waited for the disk", "values that were moved to the disk take longer. More maxmemory helps, or a faster disk."],
  "sync-us": ["waited until the write was on the disk", "the setting sync=always asks for this. A faster disk helps, or sync=everysec."],
  "network-us": ["waited for other nodes", "look whether one of the nodes is slow or far away."],
};

/** What most of the time went into: {name, did, helps, time}. `helps` goes on after a colon. */
export function reasonOf(entry) {
  const [name, [did, helps]] = Object.entries(REASONS).reduce((most, reason) => (entry[reason[0]] > entry[most[0]] ? reason : most));
  return { name, did, helps, time: entry[name] };
}

/** Seconds that the overview looks back, and the number of slow commands from which on it says so. */
const RECENT = { seconds: 300, least: 20 };

/** Whether many commands were slow lately, for the overview. */
export async function trouble() {
  const [log, now] = await all([["SLOWLOG", "WHY", 100], ["TIME"]]);
  if (log instanceof Refused || now instanceof Refused) return [];
  const recent = log.filter((entry) => entry.timestamp > Number(now[0]) - RECENT.seconds);
  if (recent.length < RECENT.least) return [];
  const sums = new Map();
  for (const reason of recent.map(reasonOf)) sums.set(reason.name, { ...reason, time: reason.time + (sums.get(reason.name)?.time ?? 0) });
  const worst = [...sums.values()].reduce((most, reason) => (reason.time > most.time ? reason : most));
  return [{ title: "Many commands are slow.", text: `Of ${count(recent.length)} in the last five minutes, most ${worst.did}: ${worst.helps}`, href: "#/activity" }];
}
