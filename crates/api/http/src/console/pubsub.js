// The Pub/Sub page: receives messages, publishes them, and lists the channels that have subscribers.

import { button, every, fill, h, list, setText } from "./dom.js";
import { labeled, messageOf, tableOf, textInput } from "./form.js";
import { bytesOf, count, moment, pathOf, show, size, some } from "./format.js";
import { editableName, isPattern, parseName } from "./names.js";
import { may, request, run } from "./server.js";

/** @typedef {import("./names.js").Bytes} Bytes */
/** @typedef {{channel: Bytes, message: Bytes}} Message */

const MESSAGES_SHOWN = 200;
const CHARACTERS_SHOWN = 2000;
const CHANNELS_SHOWN = 100;

/**
 * Reads server-sent events until the connection ends. `EventSource` cannot send the Authorization header.
 * @param {Response} response
 * @param {(events: string[]) => void} receive Gets the data of the events that arrived together.
 */
async function readEvents(response, receive) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const chunk = await reader.read().catch(() => null);
    if (chunk === null || chunk.done) return;
    const lines = chunk.value.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    receive(lines.filter((line) => line.startsWith("data: ")).map((line) => line.slice(6)));
  }
}

/** @param {Message} event */
function messageRow({ channel, message }) {
  const text = show(message);
  return h("tr", {}, h("td", { class: "soft time" }, moment(Date.now())), h("td", { class: "data word" }, show(channel)),
    h("td", { class: "data word" }, text.slice(0, CHARACTERS_SHOWN), text.length > CHARACTERS_SHOWN && h("small", {}, `… ${size(bytesOf(message).length)} in all`)));
}

/**
 * The section that receives messages. Returns it, and a function that subscribes to a channel.
 * @param {AbortSignal} signal
 */
function subscriber(signal) {
  const name = textInput({ "aria-label": "Channel or pattern", value: "*", required: true });
  const toggle = h("button", { type: "submit", class: "main" }, "Subscribe");
  const state = h("p", { class: "soft", role: "status" }, "Enter a channel, or a pattern such as news.*. Only messages that are published after you subscribe are shown.");
  const [body, total] = [h("tbody"), h("span", { class: "soft" })];
  const received = h("div", { class: "content", hidden: true }, h("div", { class: "row" }, total, button("Clear", clear, "quiet")), tableOf("Messages", ["Time", "Channel", "Message"], body));
  /** @type {AbortController | null} */
  let subscription = null;
  let messageCount = 0;

  function clear() {
    messageCount = 0;
    fill(body);
    received.hidden = true;
  }

  /** @param {string[]} events */
  function receive(events) {
    if (events.length === 0) return;
    messageCount += events.length;
    body.prepend(...events.slice(-MESSAGES_SHOWN).reverse().map((data) => messageRow(JSON.parse(data))));
    while (body.children.length > MESSAGES_SHOWN) body.lastElementChild?.remove();
    setText(total, `${some(messageCount, "message")}${messageCount > MESSAGES_SHOWN ? `; showing the last ${MESSAGES_SHOWN}` : ""}, newest first`);
    received.hidden = false;
  }

  /** @type {(next: AbortController | null, text: string, kind?: string) => void} */
  function setSubscription(next, text, kind = "soft") {
    subscription?.abort();
    subscription = next;
    name.disabled = next !== null;
    setText(toggle, next ? "Unsubscribe" : "Subscribe");
    setText(state, text);
    state.className = kind;
  }

  /** @type {(kind: "channel" | "pattern", target: Bytes) => Promise<void>} */
  async function subscribe(kind, target) {
    const own = new AbortController();
    name.value = editableName(target);
    setSubscription(own, "Subscribing…");
    let reason = "The connection was closed. Messages are not received until you subscribe again.";
    try {
      const response = await request(`/v1/subscribe?${kind}=${pathOf(target)}`, { signal: AbortSignal.any([signal, own.signal]) });
      setText(state, `Subscribed to the ${kind} ${show(target)}.`);
      await readEvents(response, receive);
    } catch (error) {
      reason = messageOf(error);
    }
    if (subscription === own) setSubscription(null, reason, "wrong");
  }

  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    if (subscription) setSubscription(null, "Not subscribed.");
    else subscribe(isPattern(name.value) ? "pattern" : "channel", parseName(name.value));
  }

  return { subscribe, section: h("section", { class: "list" }, h("h2", {}, "Messages"), h("form", { class: "prompt", onsubmit }, name, toggle), state, received) };
}

function publisher() {
  const [channel, message] = [textInput({ required: true }), h("textarea", { rows: 3, spellcheck: "false" })];
  const state = h("p", { role: "status" });
  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    try {
      setText(state, `Sent to ${some(await run("PUBLISH", parseName(channel.value), message.value), "subscriber")}.`);
      state.className = "soft";
    } catch (error) {
      setText(state, messageOf(error));
      state.className = "wrong";
    }
  }
  return h("form", { class: "fields", onsubmit }, h("h2", {}, "Publish a message"), labeled("Channel", channel), labeled("Message", message),
    h("div", { class: "buttons" }, h("button", { type: "submit" }, "Publish"), state));
}

/**
 * Shows the page.
 * @param {HTMLElement} element
 * @param {string[]} _parts
 * @param {AbortSignal} signal
 */
export async function pubsub(element, _parts, signal) {
  const { section, subscribe } = subscriber(signal);
  const [body, state] = [h("tbody"), h("p", { class: "soft" })];
  const table = tableOf("Channels", ["Channel", "Subscribers#", ""], body);
  fill(element, h("header", {}, h("h1", {}, "Pub/Sub")),
    h("div", { class: "panes" }, section, h("div", { class: "aside" }, publisher(), h("section", { class: "list" }, h("h2", {}, "Channels with subscribers"), state, table))));

  /** @param {{name: Bytes}} channel */
  function channelRow({ name }) {
    const subscribers = h("td", { class: "number" });
    const row = h("tr", {}, h("th", { scope: "row", class: "data word" }, show(name)), subscribers, h("td", { class: "tools" }, button("Listen", () => subscribe("channel", name), "quiet")));
    return Object.assign(row, { update: (/** @type {{subscribers: number}} */ now) => setText(subscribers, count(now.subscribers)) });
  }

  async function drawChannels() {
    /** @type {Bytes[]} */
    const names = await run("PUBSUB", "CHANNELS");
    const shown = names.map((name) => ({ name, path: pathOf(name) })).sort((one, other) => (one.path < other.path ? -1 : 1)).slice(0, CHANNELS_SHOWN);
    const counts = shown.length > 0 ? await run("PUBSUB", "NUMSUB", ...shown.map(({ name }) => name)) : [];
    list(body, shown.map((channel, index) => ({ ...channel, subscribers: counts[2 * index + 1] })), (/** @type {{path: string}} */ { path }) => path, channelRow);
    table.hidden = shown.length === 0;
    setText(state, `${names.length > shown.length ? `The first ${shown.length} of ${count(names.length)}. ` : ""}${names.length === 0 ? "None. " : ""}Subscriptions to patterns are not counted.`);
  }

  table.hidden = true;
  const [mayList] = await may([["PUBSUB", "CHANNELS"]]);
  if (mayList) await every(3, signal, () => drawChannels().catch((error) => setText(state, messageOf(error))));
  else setText(state, "You have no permission to list channels.");
}
