// Nodes: the members of the cluster, who leads, and how far each one is.

import { ask, button, empty, every, fill, h, list, notice, say } from "./dom.js";
import { count, some, time } from "./format.js";
import { all, may, Refused, run } from "./server.js";

const STATES = { ALIVE: ["good", "Alive"], SUSPECT: ["watch", "Silent"], DEAD: ["bad", "Does not answer"] };

export async function nodes(element, _, signal) {
  const [members] = await all([["CLUSTER", "MEMBERS"]]);
  if (members instanceof Refused) {
    fill(element, h("header", {}, h("h1", {}, "Nodes")), empty("This server is alone.",
      h("p", {}, "With three nodes, an acknowledged write is on the disks of two machines before the answer, and the data outlives the loss of any one of them."),
      h("p", {}, "To begin a cluster, restart this server with a port for other nodes. It keeps its data:"), h("pre", {}, "larder serve --cluster-port 7379"),
      h("p", {}, "Then this page shows the command that adds a node.")));
    return;
  }
  const [mayInvite, mayRemove, mayTransfer] = await may([["CLUSTER", "INVITE"], ["CLUSTER", "FORGET", 1], ["CLUSTER", "FAILOVER"]]);
  const summary = h("p", { class: "details" });
  const body = h("tbody");
  fill(element, h("header", {}, h("div", { class: "row" }, h("h1", {}, "Nodes"), mayInvite && button("Add a node", invite, "main")), summary),
    h("div", { class: "scroll" }, h("table", {}, h("thead", {}, h("tr", {}, ["Node", "Role", "State"].map((name) => h("th", {}, name)), h("th", { class: "number" }, "Behind"), h("th", {}, h("span", { class: "unseen" }, "Change")))), body)));

  async function invite() {
    const command = await run("CLUSTER", "INVITE").catch((error) => error.message);
    await ask({ title: "Add a node", text: "Run this command on another machine, with an empty data directory. It contains the cluster's secret.", action: "Done", fields: [{ name: "command", label: "Command", large: true, value: Array.isArray(command) ? command.join(" ") : command }] });
  }

  async function act(text, ...words) {
    try {
      await run(...words);
      notice(text);
    } catch (error) {
      if (!(error instanceof Refused)) throw error;
      notice(error.message, "wrong");
    }
  }

  function row({ member, role }) {
    const [state, behind] = [h("td"), h("td", { class: "number" })];
    const element = h("tr", {}, h("th", { scope: "row" }, h("strong", {}, `Node ${member} `), h("span", { class: "data" })), h("td", {}, role), state, behind, h("td", { class: "tools" },
      mayTransfer && role === "follower" && button("Make it the leader", () => act(`Node ${member} leads soon.`, "CLUSTER", "FAILOVER", "TO", member), "quiet"),
      mayRemove && button("Remove", async () => {
        if (await ask({ title: `Remove node ${member}?`, text: "It stops, and can only come back with an empty data directory. The other nodes keep all data.", action: "Remove", kind: "danger" })) act(`Node ${member} is removed.`, "CLUSTER", "FORGET", member);
      }, "quiet")));
    element.update = (now) => {
      const [kind, text] = STATES[now.state] ?? ["watch", "Unknown"];
      say(state, `${text}${now.state !== "ALIVE" && now["silent-ms"] > 0 ? ` for ${time(now["silent-ms"] / 1000)}` : ""}`);
      state.className = `state ${kind}`;
      say(element.querySelector("th .data"), `${now.host}:${now.port}`);
      say(behind, now["entries-behind"] === null ? "" : now["entries-behind"] === 0 ? (now["lacks-blobs"] ? "fetches blobs" : "up to date") : some(now["entries-behind"], "entry", "entries"));
    };
    return element;
  }

  function draw(found) {
    const voters = found.filter((member) => member.role !== "joining");
    const alive = voters.filter((member) => member.state === "ALIVE").length;
    const spare = alive - (Math.floor(voters.length / 2) + 1);
    say(summary, !found.some((member) => member.role === "leader") ? "No node leads now. Commands wait until the nodes have elected one."
      : spare > 0 ? `All is well: ${spare === 1 ? "one more node" : `${count(spare)} more nodes`} may fail, and the others go on.`
        : voters.length < 3 ? "If a node fails, the others stop. Add nodes until there are three." : "If one more node fails, the others stop. Bring the silent ones back.");
    list(body, found, (member) => `${member.member} ${member.role}`, row);
  }

  draw(members);
  every(2, signal, async () => {
    const [now] = await all([["CLUSTER", "MEMBERS"]]).catch(() => []);
    if (now && !(now instanceof Refused)) draw(now);
  });
}
