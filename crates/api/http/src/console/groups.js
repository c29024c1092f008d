// The consumer groups of a stream, with their consumers and pending entries.

import { button, confirmAction, empty, fill, h, notice } from "./dom.js";
import { actionButton, labeled, showForm, tableOf, textInput } from "./form.js";
import { count, pathOf, show, some, time } from "./format.js";
import { parseName } from "./names.js";
import { may, run } from "./server.js";

/** @typedef {import("./names.js").Bytes} Bytes */
/** @typedef {{name: Bytes, consumers: number, pending: number, lag: number | null, "last-delivered-id": string}} Group */
/** @typedef {{name: Bytes, pending: number, idle: number}} Consumer */
/** @typedef {[id: string, consumer: Bytes, idle: number, deliveries: number]} Pending */

const PENDING_PER_PAGE = 100;
const POSITION_NOTE = "The group receives the entries after this ID. Use $ for new entries only, and 0 for all entries.";

/** @param {number} number */
const entries = (number) => some(number, "pending entry", "pending entries");

/**
 * Shows the groups of a stream.
 * @param {HTMLElement} element
 * @param {Bytes} key
 * @param {{group?: string}} view Remembers the open group while the key is shown.
 * @param {() => Promise<void>} again Shows the key again.
 */
export async function consumerGroups(element, key, view, again) {
  const commands = [["XGROUP", "CREATE", key, "", "$"], ["XGROUP", "SETID", key, "", "$"], ["XGROUP", "DESTROY", key, ""],
    ["XGROUP", "DELCONSUMER", key, "", ""], ["XACK", key, "", "0"], ["XCLAIM", key, "", "", 0, "0"]];
  /** @type {[Group[], boolean[]]} */
  const [groups, [mayCreate, maySet, mayDestroy, mayRemove, mayAcknowledge, mayClaim]] = await Promise.all([run("XINFO", "GROUPS", key), may(commands)]);

  async function create() {
    const [name, id] = [textInput({ required: true }), textInput({ required: true, value: "$" })];
    const body = [labeled("Name", name), labeled("Last delivered ID", id, POSITION_NOTE)];
    const submit = () => run("XGROUP", "CREATE", key, parseName(name.value), id.value.trim());
    if (await showForm({ title: "New consumer group", action: "Create", body, submit })) await again();
  }

  /** @param {Group} group */
  async function setPosition(group) {
    const id = textInput({ required: true, value: group["last-delivered-id"] });
    // Consumers may have advanced meanwhile, so an unedited ID would move the group back.
    const submit = async () => id.value === group["last-delivered-id"] || run("XGROUP", "SETID", key, group.name, id.value.trim());
    if (await showForm({ title: `Set the position of ${show(group.name)}`, action: "Set", body: labeled("Last delivered ID", id, POSITION_NOTE), submit })) await again();
  }

  /** @type {(group: Group, id: string) => Promise<void>} */
  async function claim(group, id) {
    const consumer = textInput({ required: true });
    async function submit() {
      const claimed = await run("XCLAIM", key, group.name, parseName(consumer.value), 0, id, "JUSTID");
      if (claimed.length === 0) notice("The entry was acknowledged or deleted, so it was not claimed.", "wrong");
    }
    if (await showForm({ title: `Claim ${id}`, action: "Claim", body: labeled("Consumer", consumer, "This consumer becomes the owner of the entry."), submit })) await again();
  }

  /** @type {(label: string, question: string, text: string, command: unknown[], kind?: string) => Node} */
  const confirmed = (label, question, text, command, kind = "quiet") => actionButton(label, async () => {
    if (!(await confirmAction(question, label.split(" ")[0], text))) return;
    await run(...command);
    await again();
  }, kind);

  /** @type {(group: Group, consumer: Consumer) => Node} */
  const consumerRow = (group, { name, pending, idle }) => h("tr", {},
    h("th", { scope: "row", class: "data word" }, show(name)), h("td", { class: "number" }, count(pending)), h("td", { class: "number" }, time(idle / 1000)),
    h("td", { class: "tools" }, mayRemove && confirmed("Remove", `Remove the consumer ${show(name)}?`,
      `It has ${entries(pending)}. Such entries are not delivered again.`, ["XGROUP", "DELCONSUMER", key, group.name, name])));

  /** @type {(group: Group, pending: Pending) => Node} */
  const pendingRow = (group, [id, consumer, idle, deliveries]) => h("tr", {},
    h("th", { scope: "row", class: "word" }, h("span", { class: "data" }, id), h("small", {}, `${show(consumer)}, ${some(deliveries, "delivery", "deliveries")}, idle for ${time(idle / 1000)}`)),
    h("td", { class: "tools" }, mayClaim && actionButton("Claim", () => claim(group, id), "quiet"),
      mayAcknowledge && confirmed("Acknowledge", `Acknowledge ${id}?`, "The group treats the entry as processed.", ["XACK", key, group.name, id])));

  /** @param {Group} group */
  async function details(group) {
    const [body, more] = [h("tbody"), h("div", { class: "foot" })];
    /** @param {string} start */
    async function addPending(start) {
      /** @type {Pending[]} */
      const page = await run("XPENDING", key, group.name, start, "+", PENDING_PER_PAGE);
      body.append(...page.map((pending) => pendingRow(group, pending)));
      fill(more, page.length === PENDING_PER_PAGE && actionButton("Show more", () => {
        fill(more);
        return addPending(`(${page[page.length - 1][0]}`);
      }));
    }
    /** @type {[Consumer[], void]} */
    const [consumers] = await Promise.all([run("XINFO", "CONSUMERS", key, group.name), addPending("-")]);
    return [
      consumers.length > 0 && tableOf("Consumers", ["Consumer", "Pending#", "Idle#", ""], h("tbody", {}, consumers.map((consumer) => consumerRow(group, consumer)))),
      body.children.length > 0 && tableOf("Pending entries", ["Pending entry", ""], body), more];
  }

  /** @param {Group} group */
  async function section(group) {
    const isOpen = view.group === pathOf(group.name);
    const toggle = () => {
      view.group = isOpen ? undefined : pathOf(group.name);
      again();
    };
    const facts = [some(group.consumers, "consumer"), entries(group.pending), group.lag === null ? "lag unknown" : `lag ${count(group.lag)}`, `last delivered ${group["last-delivered-id"]}`];
    return h("section", { class: "consumer-group", "aria-label": show(group.name) },
      h("h3", { class: "data word" }, show(group.name)), h("p", { class: "facts" }, facts.map((fact) => h("span", {}, fact))),
      h("div", { class: "buttons" }, group.consumers > 0 && button(isOpen ? "Hide consumers" : "Show consumers", toggle),
        maySet && actionButton("Set position", () => setPosition(group)),
        mayDestroy && confirmed("Delete group", `Delete the group ${show(group.name)}?`, "Its position, consumers and pending entries are lost. The stream keeps its entries.", ["XGROUP", "DESTROY", key, group.name], "careful")),
      isOpen && await details(group));
  }

  fill(element, h("div", { class: "row" }, groups.length > 0 ? h("p", {}, some(groups.length, "group")) : empty("This stream has no consumer groups."), mayCreate && actionButton("New group", create)),
    await Promise.all(groups.map(section)));
}
