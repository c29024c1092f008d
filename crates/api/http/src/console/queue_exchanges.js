// The diagram of exchanges and bindings. Each exchange is a tree whose branches are its bindings.

import { button, empty, fill, h } from "./dom.js";
import { decodePath, pathOf, show, some } from "./format.js";
import { known, liveList, pagedList } from "./paging.js";
import { publishCommand, publishMessage } from "./queue_publish.js";
import { sectionHeader } from "./queue_sections.js";
import { fieldText, readTopology } from "./queue_topology.js";
import { may } from "./server.js";

/**
 * @import { Binding, Exchange, Queue, Vhost } from "./queue_topology.js"
 *
 * @typedef {object} Branch
 * @property {string} label What a message must match.
 * @property {"queue" | "exchange"} kind
 * @property {string} name The destination.
 * @property {boolean} [isFallback] It takes the messages that no binding matches.
 */

/** Branches of one exchange that are shown at first. */
const BRANCHES = 12;

/**
 * The routing key of a binding, or the headers that it matches.
 * @param {Binding} binding
 */
function labelOf(binding) {
  const headers = Object.entries(binding.arguments).map(([name, value]) => `${name}=${fieldText(value)}`);
  return show([binding.routing_key, ...headers].filter(Boolean).join(", "));
}

/**
 * @param {Vhost} vhost
 * @param {string} name
 */
const exchangeAddress = (vhost, name) => `#/queues//exchanges/${pathOf(vhost.name)}/${pathOf(name)}`;

/**
 * @param {Vhost} vhost
 * @param {string} name
 * @param {unknown} [note]
 */
const exchangeNode = (vhost, name, note = "exchange") => h("a", { class: "node exchange", href: exchangeAddress(vhost, name) }, h("span", { class: "data" }, show(name) || "default exchange"), h("small", {}, note));

/** @param {Queue} queue */
const queueNode = (queue) => h("a", { class: "node", href: `#/queues/${pathOf(queue.key)}` }, h("span", { class: "data" }, show(queue.name)), h("small", {}, `queue, ${some(queue.consumers, "consumer")}`));

/**
 * An arrow with a label, whose lines may break after dots and equals signs.
 * @param {string} label
 */
const arrow = (label) => h("span", { class: "arrow" }, label && h("span", { class: "data" }, label.split(/(?<=[.=])/).map((part) => [part, h("wbr")])), h("span", { class: "unseen" }, " to "));

/**
 * The exchanges of a virtual host with their branches. Built-in exchanges without bindings come last.
 * @param {Vhost} vhost
 */
function treesOf(vhost) {
  const trees = new Map(vhost.exchanges.filter(({ name }) => name !== "").map((exchange) => [exchange.name, { exchange, branches: /** @type {Branch[]} */ ([]) }]));
  for (const binding of vhost.bindings) {
    const tree = trees.get(binding.source);
    const label = { "fanout": "all messages", "x-consistent-hash": `weight ${labelOf(binding)}` }[tree?.exchange.type ?? ""];
    tree?.branches.push({ label: label ?? (labelOf(binding) || "empty key"), kind: binding.destination_type, name: binding.destination });
  }
  for (const { exchange, branches } of trees.values()) {
    const alternate = exchange.arguments["alternate-exchange"];
    if (typeof alternate === "string") branches.push({ label: "unroutable", kind: "exchange", name: alternate, isFallback: true });
  }
  return [...trees.values()].map((tree) => ({ ...tree, isUnused: tree.branches.length === 0 && tree.exchange.name.startsWith("amq.") }));
}

/**
 * @param {Vhost} vhost
 * @param {Map<string, Queue>} queues
 * @param {{exchange: Exchange, branches: Branch[]}} tree
 * @param {boolean} mayPublish
 */
function drawTree(vhost, queues, { exchange, branches }, mayPublish) {
  const body = h("ul", { class: "branches" });
  const { foot, draw } = liveList(body, (/** @type {number} */ index) => String(index), (index) => {
    const { label, kind, name, isFallback } = branches[index];
    const queue = queues.get(name);
    const node = kind === "exchange" ? exchangeNode(vhost, name) : queue ? queueNode(queue) : h("span", { class: "node data" }, show(name));
    return h("li", { class: isFallback && "fallback" }, arrow(label), node);
  }, BRANCHES);
  draw([...branches.keys()]);
  const facts = [`${exchange.type} exchange`, exchange.internal && "internal", exchange.policy && `policy ${show(exchange.policy)}`];
  return h("section", { class: "tree", "aria-label": `Exchange ${show(exchange.name)}` },
    h("div", { class: "node exchange" }, h("h2", { class: "data" }, show(exchange.name)), h("small", {}, facts.filter(Boolean).join(", ")),
      mayPublish && !exchange.internal && button("Publish", () => publishMessage(vhost, { exchange: exchange.name }), "quiet")),
    branches.length > 0 ? [body, foot] : h("p", { class: "soft" }, "No bindings."));
}

/**
 * The section "Exchanges".
 * @param {HTMLElement} element
 * @param {string[]} parts The virtual host, and a text to search for.
 * @param {AbortSignal} signal
 * @param {() => unknown} redraw
 */
export async function exchanges(element, [vhostPath, searched = ""], signal, redraw) {
  const vhosts = await readTopology("queues", "exchanges", "bindings");
  const vhost = vhosts.find(({ name }) => name === decodePath(vhostPath ?? "")) ?? vhosts.find((one) => treesOf(one).some((tree) => !tree.isUnused)) ?? vhosts[0];
  if (!vhost) {
    fill(element, sectionHeader("exchanges", redraw), empty("There is no virtual host that you can use in this database."));
    return;
  }
  const [trees, queues] = [treesOf(vhost), new Map(vhost.queues.map((queue) => [queue.name, queue]))];
  const hosts = h("select", { "aria-label": "Virtual host", onchange: () => { location.hash = `#/queues//exchanges/${pathOf(hosts.value)}`; } },
    vhosts.map(({ name }) => h("option", { value: name, selected: name === vhost.name }, `Virtual host ${show(name)}`)));
  const find = h("input", { type: "search", "aria-label": "Find exchanges", placeholder: "Search exchanges, queues and routing keys", value: show(decodePath(searched)), oninput: draw });
  const diagram = h("div");

  function draw() {
    const text = find.value.toLowerCase();
    const matches = (/** @type {string} */ name) => show(name).toLowerCase().includes(text);
    const found = trees.filter((tree) => text || !tree.isUnused).flatMap((tree) => {
      const branches = tree.branches.filter((branch) => matches(branch.name) || matches(branch.label));
      return matches(tree.exchange.name) ? [tree] : branches.length > 0 ? [{ ...tree, branches }] : [];
    });
    const frame = h("div", { class: "trees" });
    const { element: list, ready } = pagedList(frame, frame, {
      read: known(found),
      rows: async (page) => {
        const permitted = await may(page.map(({ exchange }) => publishCommand(vhost.prefix + exchange.name)));
        return page.map((tree, index) => drawTree(vhost, queues, tree, permitted[index]));
      },
      none: text ? empty("No matching exchanges.") : empty("There are no exchanges.", h("p", {}, "AMQP clients declare exchanges, and bind queues to them.")),
    }, signal);
    fill(diagram, list);
    return ready;
  }

  fill(element, sectionHeader("exchanges", redraw, vhosts.length > 1 && hosts),
    h("section", { class: "content" }, h("div", { class: "row" }, h("div", { class: "find" }, find)), diagram,
      h("p", { class: "soft" }, "The default exchange also routes to every queue by its name.")));
  await draw();
}

/**
 * The bindings that lead to a queue, and its dead-letter exchange. Null if it has neither.
 * @param {Vhost} vhost
 * @param {Queue} queue
 */
export function routesOf(vhost, queue) {
  const bindings = vhost.bindings.filter((binding) => binding.destination_type === "queue" && binding.destination === queue.name);
  const { "x-dead-letter-exchange": deadLetters, "x-dead-letter-routing-key": deadKey } = queue.arguments;
  if (bindings.length === 0 && typeof deadLetters !== "string") return null;
  const self = () => h("span", { class: "node" }, h("span", { class: "data" }, show(queue.name)));
  const body = h("ul", { class: "routes" });
  const { foot, draw } = liveList(body, (/** @type {number} */ index) => String(index),
    (index) => h("li", {}, exchangeNode(vhost, bindings[index].source), arrow(labelOf(bindings[index])), self()), BRANCHES);
  draw([...bindings.keys()]);
  return h("section", { class: "content", "aria-label": "Routing" }, h("h2", {}, "Routing"), bindings.length > 0 && [body, foot],
    typeof deadLetters === "string" && h("ul", { class: "routes" },
      h("li", { class: "fallback" }, self(), arrow(deadKey ? `dead letters, as ${show(fieldText(deadKey))}` : "dead letters"), exchangeNode(vhost, deadLetters))));
}
