// Nodes: the members of the cluster, their roles, their replication lag, their shards and their blob files.

import { showDialog, button, empty, every, fill, h, list, notice, setText } from "./dom.js";
import { currentHealth, findingList, lacksQuorum, onHealth, problemsOf } from "./findings.js";
import { actionButton } from "./form.js";
import { count, size, some, time } from "./format.js";
import { all, may, ServerError, run } from "./server.js";
import { shardGrid } from "./shards.js";

const STATES = { ALIVE: ["good", "Alive"], SUSPECT: ["watch", "Suspect"], DEAD: ["bad", "Unreachable"] };

const BLOB_STATES = { balanced: ["good", "Balanced"], scanning: ["watch", "Scanning"], moving: ["watch", "Moving files"], degraded: ["bad", "Degraded"] };
const DISK_STATES = { up: ["good", "Accepts files"], full: ["bad", "Full"], leaving: ["watch", "Leaving"], away: ["watch", "Away"], down: ["bad", "Down"] };

function replicaMove({ description, to, bytes, "bytes-done": done, "seconds-left": seconds }) {
  const copy = to === null ? "" : ` Node ${to} has received ${size(done)} of ${size(bytes)}. Time left: ${seconds === null ? "unknown" : time(seconds)}.`;
  return `${description[0].toUpperCase()}${description.slice(1)}.${copy}`;
}

/** The section that shows CLUSTER BLOBS. `update(null)` hides it. */
function blobFiles() {
  const [state, counts, error] = [h("span"), h("span"), h("p", { class: "state bad" })];
  const [disks, moves] = [h("tbody"), h("tbody")];
  const table = (label, names, numbers, body) => h("div", { class: "scroll" }, h("table", { "aria-label": label },
    h("thead", {}, h("tr", {}, names.map((name) => h("th", {}, name)), numbers.map((name) => h("th", { class: "number" }, name)))), body));
  const moving = h("section", { hidden: true }, h("h2", {}, "Moves"), h("p", { class: "details" }, "These nodes are receiving blob files."), table("Moves", ["To", "Progress"], ["Files", "Copied", "Time left"], moves));
  const files = h("section", { hidden: true }, h("h2", {}, "Blob files"), h("p", {}, state, counts), error, table("Disks", ["Node", "Disk", "Zone"], ["Weight", "Used", "Capacity"], disks));
  const keysText = h("p");
  const keys = h("section", { hidden: true }, h("h2", {}, "Keys"), keysText);
  const number = (text) => h("td", { class: "number" }, text);

  /** A row whose cells are replaced only if its item has changed. */
  const rowOf = (cells) => () => {
    const element = h("tr");
    element.update = (item) => {
      if (element.shown !== JSON.stringify(item)) fill(element, cells(item));
      element.shown = JSON.stringify(item);
    };
    return element;
  };

  function diskCells({ member, state, zone, weight, "used-bytes": used, "capacity-bytes": capacity }) {
    const [kind, text] = DISK_STATES[state] ?? ["watch", state];
    return [h("th", { scope: "row" }, h("strong", {}, `Node ${member}`)), h("td", { class: `state ${kind}` }, text), h("td", {}, zone), number(weight),
      number(capacity ? `${size(used)} (${Math.round(100 * used / capacity)}%)` : ""), number(capacity ? size(capacity) : "")];
  }

  function moveCells({ to, files, "files-done": done, "bytes-done": bytes, "seconds-left": seconds }) {
    return [h("th", { scope: "row" }, h("strong", {}, `Node ${to}`)), h("td", {}, h("progress", { max: files, value: done, "aria-label": `Files copied to node ${to}` })),
      number(`${count(done)} of ${count(files)}`), number(size(bytes)), number(seconds === null ? "unknown" : time(seconds))];
  }

  function update(report) {
    files.hidden = !report;
    moving.hidden = !report?.moves.length;
    keys.hidden = !report?.["replica-move"];
    if (!report) return;
    if (!keys.hidden) setText(keysText, replicaMove(report["replica-move"]));
    const [kind, text] = BLOB_STATES[report.state] ?? ["watch", report.state];
    setText(state, `${text}. `);
    state.className = `state ${kind}`;
    const copies = report.copies === "all" || report.members.length <= Number(report.copies) && report.files === null ? "Every node stores every file." : `Each file has ${report.copies} copies.`;
    setText(counts, report.files === null ? copies
      : `${copies} ${some(report.files, "file")}, ${count(report["under-replicated"])} under-replicated, ${count(report.unavailable)} unavailable, ${count(report.misplaced)} to be moved.`);
    error.hidden = !report.error;
    setText(error, report.error ?? "");
    list(disks, report.members, (disk) => disk.member, rowOf(diskCells));
    list(moves, report.moves, (move) => move.to, rowOf(moveCells));
  }

  return { sections: [keys, files, moving], update };
}

export async function nodes(element, _, signal) {
  let health = await currentHealth();
  // This node's own view is there at once. The leader adds the replication lag later.
  const members = health.members ?? (lacksQuorum(health) ? [] : (await all([["CLUSTER", "MEMBERS"]]))[0]);
  if (members instanceof ServerError && members.code === "NOPERM") throw members;
  if (members instanceof ServerError) {
    fill(element, h("header", {}, h("h1", {}, "Nodes")), empty("This server is not in a cluster.",
      h("p", {}, "With three nodes, an acknowledged write is on the disks of two machines, so the data survives the loss of any one node."),
      h("p", {}, "To create a cluster, restart this server with a cluster port. It keeps its data:"), h("pre", {}, "larder serve --cluster-port 7379"),
      h("p", {}, "Then this page shows the command that adds a node.")));
    return;
  }
  const [mayInvite, mayRemove, mayTransfer, maySeeBlobs, maySeeShards] = await may([["CLUSTER", "INVITE"], ["CLUSTER", "FORGET", 1], ["CLUSTER", "FAILOVER"], ["CLUSTER", "BLOBS"], ["CLUSTER", "GROUPS"]]);
  const [blobs, shards] = [blobFiles(), shardGrid()];
  const summary = h("p", { class: "details" });
  const [body, findings] = [h("tbody"), findingList()];
  const add = mayInvite && actionButton("Add a node", invite, "main");
  let groups = null;
  fill(element, h("header", {}, h("div", { class: "row" }, h("h1", {}, "Nodes"), add), summary, findings.element),
    h("div", { class: "scroll" }, h("table", {}, h("thead", {}, h("tr", {}, ["Node", "Role", "State"].map((name) => h("th", {}, name)), h("th", { class: "number" }, "Replication lag"), h("th", {}, h("span", { class: "unseen" }, "Change")))), body)), shards.section, blobs.sections);

  async function invite() {
    const command = await run("CLUSTER", "INVITE");
    await showDialog({ title: "Add a node", text: "Run this command on another machine, with an empty data directory. It contains the cluster's secret.", action: "Done", fields: [{ name: "command", label: "Command", large: true, value: Array.isArray(command) ? command.join(" ") : command }] });
  }

  async function act(text, ...args) {
    try {
      await run(...args);
      notice(text);
    } catch (error) {
      if (!(error instanceof ServerError)) throw error;
      // The removal of a node goes on only while it is requested. Each reply takes 10 seconds.
      if (error.code === "TRYAGAIN") {
        notice(`Keep this page open: ${error.message.slice("TRYAGAIN ".length)}.`);
        return act(text, ...args);
      }
      notice(error.message, "wrong");
    }
  }

  function row({ member, role }) {
    const [state, behind] = [h("td"), h("td", { class: "number" })];
    const element = h("tr", {}, h("th", { scope: "row" }, h("strong", {}, `Node ${member} `), h("span", { class: "data" })), h("td", {}, role), state, behind, h("td", { class: "tools" },
      mayTransfer && !lacksQuorum(health) && role === "follower" && button("Make leader", () => act(`Transferring leadership to node ${member}.`, "CLUSTER", "FAILOVER", "TO", member), "quiet"),
      mayRemove && !lacksQuorum(health) && button("Remove", async () => {
        if (await showDialog({ title: `Remove node ${member}?`, text: "The node stops and can rejoin only with an empty data directory. The other nodes keep all data.", action: "Remove", kind: "danger" })) act(`Removed node ${member}.`, "CLUSTER", "FORGET", member);
      }, "quiet")));
    element.update = (now) => {
      const [kind, text] = STATES[now.state] ?? ["watch", "Unknown"];
      setText(state, `${text}${now.state !== "ALIVE" && now["silent-ms"] > 0 ? ` for ${time(now["silent-ms"] / 1000)}` : ""}`);
      state.className = `state ${kind}`;
      setText(element.querySelector("th .data"), `${now.host}:${now.port}`);
      setText(behind, now.state !== "ALIVE" || (now["entries-behind"] ?? null) === null ? "" : now["entries-behind"] === 0 ? (now["lacks-blobs"] ? "fetching blobs" : "up to date") : some(now["entries-behind"], "entry", "entries"));
    };
    return element;
  }

  function draw(found) {
    const warning = shards.update(groups instanceof ServerError ? null : groups, found);
    const hasProblems = problemsOf(health).length > 0 || found.some((member) => member.state !== "ALIVE");
    const voters = found.filter((member) => member.role === "leader" || member.role === "follower");
    const alive = voters.filter((member) => member.state === "ALIVE").length;
    const spare = alive - (Math.floor(voters.length / 2) + 1);
    setText(summary, lacksQuorum(health) ? `This is the view of node ${health.member}, which cannot reach a leader. Replication lag and blob files need one.`
      : !found.some((member) => member.role === "leader") ? "The cluster has no leader. Commands wait until one is elected."
      : spare > 0 ? warning ?? `The cluster ${hasProblems ? "has a quorum" : "is healthy"}: ${spare === 1 ? "one more node" : `${count(spare)} more nodes`} may fail without loss of quorum.`
        : voters.length < 3 ? "If a node fails, the cluster loses its quorum. Add nodes until there are three." : "If one more node fails, the cluster loses its quorum. Restore the unreachable nodes.");
    list(body, found, (member) => `${member.member} ${member.role} ${lacksQuorum(health)}`, row);
  }

  async function drawBlobs() {
    const [report] = maySeeBlobs && !lacksQuorum(health) ? await all([["CLUSTER", "BLOBS"]]).catch(() => []) : [];
    blobs.update(report instanceof ServerError ? null : report);
  }

  draw(members);
  await onHealth((now) => {
    health = now;
    findings.draw(problemsOf(health).filter(({ code, member }) => member !== null || /quorum|blobs|health/.test(code)));
    if (add) add.disabled = lacksQuorum(health);
    if (!lacksQuorum(health)) return;
    draw(health.members ?? []);
    blobs.update(null);
  }, signal);
  every(2, signal, drawBlobs);
  every(2, signal, async () => {
    [groups] = maySeeShards ? await all([["CLUSTER", "GROUPS"]]).catch(() => []) : [];
    const [now] = lacksQuorum(health) ? [] : await all([["CLUSTER", "MEMBERS"]]).catch(() => []);
    if (now && !(now instanceof ServerError) && !lacksQuorum(health)) draw(now);
  });
}
