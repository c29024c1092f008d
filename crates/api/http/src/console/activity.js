// Activity: slow commands, hot keys, clients, checkpoints and backups.

import { showDialog, button, confirmAction, every, fill, h, list, notice, setText } from "./dom.js";
import { recoverySentence } from "./figures.js";
import { count, duration, moment, show, size, some, time } from "./format.js";
import { all, fieldsOf, may, ServerError, run } from "./server.js";
import { reasonOf } from "./slow.js";
import { hotKeys, prefixes } from "./used.js";

const CLIENTS = 100;

/** The beginning of a long command. */
const shortened = (text) => (text.length > 160 ? `${text.slice(0, 160)}…` : text);

export async function activity(element, _, signal) {
  const [mayKill, mayReset, mayBackUp, maySave, mayMeasure] = await may([["CLIENT", "KILL", "ID", 1], ["SLOWLOG", "RESET"], ["BACKUP", "/"], ["BGSAVE"], ["HOTKEYS", "START", "METRICS", 1, "CPU"]]);
  const slow = h("tbody");
  const slowNone = h("p", { class: "soft" });
  const advice = h("ul", { class: "advice" });
  const clients = h("tbody");
  const clientsNote = h("p", { class: "soft" });
  const [saved, recovery] = [h("p"), h("p")];
  const backup = h("p", { role: "status", class: "word" });
  const [hot, drawHot] = hotKeys(mayMeasure);

  fill(element, h("header", {}, h("h1", {}, "Activity")),
    h("section", {}, h("div", { class: "row" }, h("h2", {}, "Slow commands"), mayReset && button("Clear", async () => await confirmAction("Clear the list of slow commands?", "Clear") && act("Cleared the list.", "SLOWLOG", "RESET"), "quiet")), slowNone,
      h("div", { class: "scroll" }, h("table", { class: "slow" }, h("thead", {}, h("tr", {}, h("th", {}, "Command"), h("th", { class: "number" }, "Duration"), h("th", {}, "Cause"), h("th", { class: "number" }, "Time"), h("th", {}, "Client"))), slow)), advice),
    h("div", { class: "halves" }, hot, prefixes(signal)),
    h("section", {}, h("h2", {}, "Clients"), clientsNote,
      h("div", { class: "scroll" }, h("table", {}, h("thead", {}, h("tr", {}, h("th", {}, "Client"), h("th", {}, "User"), h("th", {}, "Last command"), h("th", { class: "number" }, "Idle"), h("th", { class: "number" }, "Memory"), h("th", {}, h("span", { class: "unseen" }, "Change")))), clients))),
    h("section", {}, h("h2", {}, "Checkpoints and backups"), saved, recovery,
      h("div", { class: "buttons actions" }, mayBackUp && button("Back up", backUp), maySave && button("Write a checkpoint", () => act("Checkpoint started.", "BGSAVE"))), backup));

  async function act(text, ...args) {
    try {
      await run(...args);
      notice(text);
    } catch (error) {
      if (!(error instanceof ServerError)) throw error;
      notice(error.message, "wrong");
    }
    await update();
  }

  async function backUp() {
    const values = await showDialog({ title: "Back up", action: "Back up", text: "The server creates the backup in a new subdirectory of this directory on its own machine. It keeps serving clients during the backup.", fields: [{ name: "directory", label: "Directory", required: true, value: "/var/backups/larder" }] });
    if (!values) return;
    backup.classList.remove("wrong");
    setText(backup, "The backup is running…");
    const reply = await run("BACKUP", values.directory).catch((error) => error);
    const isFailed = reply instanceof ServerError;
    backup.classList.toggle("wrong", isFailed);
    setText(backup, isFailed ? `The backup failed: ${reply.message}` : `The backup is complete: ${show(reply.folder)}`);
    if (signal.aborted) notice(backup.textContent, isFailed ? "wrong" : "");
  }

  function slowRow(entry) {
    const reason = reasonOf(entry);
    const part = reason.time < 0.95 * entry["total-us"] ? ` (${duration(reason.time)})` : "";
    const client = entry["client-name"] ? `${show(entry["client-name"])}, ${entry.client}` : entry.client;
    return h("tr", {}, h("th", { scope: "row", class: "word" }, h("code", {}, shortened(entry.command.map(show).join(" ")))),
      h("td", { class: "number" }, duration(entry["total-us"])), h("td", { class: "reason" }, reason.did, part),
      h("td", { class: "number" }, moment(entry.timestamp * 1000)), h("td", {}, client));
  }

  function clientRow({ id }) {
    const cells = ["", "", "data", "number", "number"].map((kind) => h("td", { class: kind }));
    const row = h("tr", {}, cells, h("td", { class: "tools" }, mayKill && button("Disconnect", async () => await confirmAction(`Disconnect ${cells[0].textContent}?`, "Disconnect", "Its running commands may fail.") && act("Disconnected the client.", "CLIENT", "KILL", "ID", id), "quiet")));
    row.update = (client) => {
      const texts = [`${client.name || client["lib-name"] || "client"} ${client.addr}`, client.user, client.cmd === "NULL" ? "" : client.cmd.replace("|", " ").toUpperCase(), time(Number(client.idle)), size(Number(client["tot-mem"]))];
      cells.forEach((cell, index) => setText(cell, texts[index]));
    };
    return row;
  }

  async function update() {
    const [log, setting, connected, info, hottest] = await all([["SLOWLOG", "WHY", 30], ["CONFIG", "GET", "slowlog-log-slower-than"], ["CLIENT", "LIST"], ["INFO", "persistence"], ["HOTKEYS", "GET"]], signal);
    drawHot(hottest);
    const entries = log instanceof ServerError ? [] : log;
    const limit = setting instanceof ServerError ? null : Number(setting["slowlog-log-slower-than"]);
    setText(slowNone, log instanceof ServerError ? log.message : `${entries.length === 0 ? "None. " : ""}${limit >= 0 && limit !== null ? `Commands that took more than ${duration(limit)}, newest first.` : ""}`);
    slow.closest("table").hidden = entries.length === 0;
    list(slow, entries, (entry) => JSON.stringify(entry), slowRow);
    const reasons = new Map(entries.map(reasonOf).map((reason) => [reason.name, reason]));
    list(advice, [...reasons.values()], ({ name }) => name, ({ did, helps }) => h("li", {}, `If a command ${did}: ${helps}`));

    const lines = connected instanceof ServerError ? [] : connected.trim().split("\n").map((line) => Object.fromEntries(line.split(" ").map((part) => [part.slice(0, part.indexOf("=")), part.slice(part.indexOf("=") + 1)])));
    lines.sort((one, other) => Number(other["tot-mem"]) - Number(one["tot-mem"]) || Number(one.id) - Number(other.id));
    setText(clientsNote, connected instanceof ServerError ? connected.message : `${some(lines.length, "connection")}${lines.length > CLIENTS ? `; showing the ${CLIENTS} that use the most memory` : ""}.`);
    list(clients, lines.slice(0, CLIENTS), (client) => client.id, clientRow);

    const fields = info instanceof ServerError ? {} : fieldsOf(info);
    setText(recovery, info instanceof ServerError ? "" : recoverySentence(fields));
    setText(saved, fields.rdb_bgsave_in_progress === "1" ? "The server is writing a checkpoint."
      : `The last checkpoint was written ${moment(Number(fields.rdb_last_save_time) * 1000)}. Since then, there were ${count(Number(fields.rdb_changes_since_last_save))} changes; they are in the journal.`);
  }

  await every(3, signal, () => update().catch((error) => { if (!(error instanceof ServerError) && error.name !== "AbortError") throw error; }));
}
