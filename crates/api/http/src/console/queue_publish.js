// The forms that publish a test message and add a job.

import { notice } from "./dom.js";
import { submitForm } from "./form.js";
import { show } from "./format.js";
import { request, run, selected, ServerError } from "./server.js";

/** @import { Bytes, Vhost } from "./queue_topology.js" */

const PERSISTENT = 2;

/**
 * A command with the permissions that publishing to an exchange or a queue needs.
 * @param {Bytes} key
 */
export const publishCommand = (key) => ["AMQP", "PUBLISH", "", "", key, "ADD", "0"];

/**
 * Checks that a text is a JSON object, and returns it unchanged, because parsing would round large numbers.
 * @param {string} text
 */
function jsonObject(text) {
  try {
    if (JSON.parse(text) && text.trimStart().startsWith("{")) return text;
  } catch {
    // The message below covers this case, too.
  }
  throw new ServerError('The headers must be a JSON object, such as {"tenant": "north"}.');
}

/**
 * Asks for a message and publishes it.
 * @param {Vhost} vhost
 * @param {{exchange: string} | {queue: string}} target A queue is reached through the default exchange.
 */
export function publishMessage(vhost, target) {
  const isQueue = "queue" in target;
  const fields = [
    ...(isQueue ? [] : [{ name: "key", label: "Routing key" }]),
    { name: "body", label: "Body", large: true },
    { name: "type", label: "Content type", placeholder: "application/json" },
    { name: "headers", label: "Headers", placeholder: '{"tenant": "north"}', note: "A JSON object." },
  ];
  const title = `Publish to ${show(isQueue ? target.queue : target.exchange)}`;
  return submitForm({ title, text: "Consumers receive it like any other message.", fields, action: "Publish" }, async ({ key, body, type, headers }) => {
    const properties = [`"delivery_mode":${PERSISTENT}`, type && `"content_type":${JSON.stringify(type)}`, headers.trim() && `"headers":${jsonObject(headers)}`];
    const message = `{"routing_key":${JSON.stringify(isQueue ? target.queue : key)},"payload":${JSON.stringify(body)},"payload_encoding":"string","properties":{${properties.filter(Boolean)}}}`;
    const query = `db=${selected.db}&vhost=${encodeURIComponent(vhost.name)}&exchange=${encodeURIComponent(isQueue ? "" : target.exchange)}`;
    const { routed } = await (await request(`/v1/messages?${query}`, { method: "POST", body: message })).json();
    if (!routed) throw new ServerError("The message was not routed to any queue, so it was discarded.");
    notice("Published the message.");
  });
}

/**
 * Asks for a job and adds it.
 * @param {Bytes} [queue] By default, the form asks for the queue.
 */
export function addJob(queue) {
  const fields = [
    ...(queue === undefined ? [{ name: "queue", label: "Queue", required: true, note: "A queue is created with its first job." }] : []),
    { name: "body", label: "Body", large: true },
    { name: "delay", label: "Delay in seconds", type: "number", min: 0, placeholder: "0" },
  ];
  return submitForm({ title: queue === undefined ? "Add a job" : `Add a job to ${show(queue)}`, fields, action: "Add" }, async (values) => {
    await run("ADDJOB", queue ?? values.queue, values.body, 0, ...(values.delay ? ["DELAY", values.delay] : []));
    notice("Added the job.");
  });
}
