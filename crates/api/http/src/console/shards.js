// The shards on the Nodes page: a row for each shard, a column for each node, and the splits, moves and trials.

import { fill, h, list, setText } from "./dom.js";
import { count, size, some, time } from "./format.js";

const isActive = (shard) => shard["splitting-from"] === null;
const isDown = (replica) => replica.role === "voter" && !replica.running;

/** The databases of a shard, with runs as ranges: "0–2, 5". */
function databases({ databases: numbers }) {
  const runs = [];
  for (const number of numbers) {
    if (runs.at(-1)?.at(-1) === number - 1) runs.at(-1).push(number);
    else runs.push([number]);
  }
  return runs.map((run) => (run.length === 1 ? `${run[0]}` : `${run[0]}–${run.at(-1)}`)).join(", ");
}

/** The cell of a shard on a node. */
function place(shard, member) {
  const replica = shard.replicas.find((one) => one.member === member);
  const kind = replica && (shard.leader === member ? "leader" : isDown(replica) ? "down" : replica.role === "learner" ? "new" : "follower");
  return h("td", { class: "place" }, kind && h("span", { class: `replica ${kind}` }, kind === "new" ? "copying" : kind));
}

function cells({ shard, members }) {
  return [h("th", { scope: "row" }, h("strong", {}, `Shard ${shard.shard}`)), h("td", {}, databases(shard)),
    h("td", { class: "data" }, shard.kind === "spread" ? `${shard["first-slot"]}–${shard["last-slot"]}` : "all"),
    h("td", { class: "number" }, shard.keys === null ? "" : count(shard.keys)), h("td", { class: "number" }, size(shard["used-memory"])),
    members.map((member) => place(shard, member))];
}

/** The kind and text of a line for each shard without a leader, each split or move, and each trial. */
function changes({ shards, databases: goals }) {
  const trial = ({ database, trial: goal, "trial-seconds": seconds, "would-refuse": refused, "last-refusal": error }) => [refused ? "state watch" : "",
    `Trial to ${goal === "spread" ? "spread" : "detach"} database ${database}: ${refused === null ? "no count yet" : `${some(refused, "command")} would have been refused in ${time(seconds)}`}.${error ? ` Last error: ${error}` : ""}`];
  return [
    ...shards.filter((shard) => isActive(shard) && shard.leader === null).map((shard) => ["state bad", `Shard ${shard.shard} has no leader.`]),
    ...shards.filter((shard) => shard.activity).map((shard) => ["", `Shard ${shard.shard}: ${shard.activity}.`]),
    ...goals.filter((goal) => goal.trial).map(trial),
  ];
}

/** An element that is filled again only if its item has changed. */
const redrawn = (tag, content) => () => {
  const element = h(tag);
  element.update = (item) => {
    if (element.shown !== JSON.stringify(item)) fill(element, content(item));
    element.shown = JSON.stringify(item);
  };
  return element;
};

/** The section that shows CLUSTER GROUPS. `update(groups, members)` returns a warning about the shards, or null. */
export function shardGrid() {
  const [state, head, body, notes] = [h("span"), h("thead"), h("tbody"), h("ul", { class: "changes", "aria-label": "Changes of shards" })];
  const total = h("span");
  const section = h("section", { hidden: true }, h("h2", {}, "Shards"), h("p", {}, state, total),
    h("div", { class: "scroll" }, h("table", { class: "shards", "aria-label": "Shards" }, head, body)), notes);
  const heading = (nodes) => [["Shard", "Databases", "Slots"].map((name) => h("th", {}, name)), ["Keys", "Memory"].map((name) => h("th", { class: "number" }, name)),
    nodes.map(([member, bytes]) => h("th", { class: "place" }, `Node ${member}`, h("small", {}, bytes)))];

  function update(groups, found) {
    section.hidden = !groups || (groups.shards.length === 1 && groups.databases.length === 0);
    if (section.hidden) return null;
    const [members, active] = [found.map(({ member }) => member), groups.shards.filter(isActive)];
    const leaderless = active.filter((shard) => shard.leader === null).length;
    const reduced = active.filter((shard) => shard.replicas.some(isDown)).length;
    const [kind, text] = leaderless ? ["bad", "Partly unavailable"] : groups.settled ? ["good", "Settled"] : ["watch", reduced ? "Degraded" : "Changing"];
    setText(state, `${text}. `);
    state.className = `state ${kind}`;
    setText(total, `${some(active.length, "shard")} with ${some(active.reduce((sum, shard) => sum + (shard.keys ?? 0), 0), "key")}.`);
    const bytesOn = (member) => groups.shards.filter((shard) => shard.replicas.some((one) => one.member === member)).reduce((sum, shard) => sum + shard["used-memory"], 0);
    list(head, [members.map((member) => [member, size(bytesOn(member))])], () => 0, redrawn("tr", heading));
    list(body, groups.shards.map((shard) => ({ shard, members })), ({ shard }) => shard.shard, redrawn("tr", cells));
    list(notes, changes(groups), ([, line]) => line, ([style, line]) => h("li", { class: style }, line));
    notes.hidden = notes.children.length === 0;
    if (leaderless) return `${some(leaderless, "shard has", "shards have")} no leader. Commands for the other shards keep working.`;
    return reduced ? `${some(reduced, "shard has", "shards have")} lost a replica. Restore the unreachable nodes.` : null;
  }

  return { section, update };
}
