// Reads what AMQP clients have declared in the selected database.

import { request, selected } from "./server.js";

/**
 * @typedef {string | {base64: string}} Bytes
 *
 * @typedef {object} Queue
 * @property {string} name
 * @property {Bytes} key Its name in commands.
 * @property {boolean} durable
 * @property {boolean} auto_delete
 * @property {boolean} exclusive
 * @property {Record<string, unknown>} arguments
 * @property {string | null} policy
 * @property {number} consumers
 *
 * @typedef {object} Exchange
 * @property {string} name
 * @property {string} type
 * @property {boolean} internal
 * @property {Record<string, unknown>} arguments
 * @property {string | null} policy
 *
 * @typedef {object} Binding
 * @property {string} source
 * @property {string} destination
 * @property {"queue" | "exchange"} destination_type
 * @property {string} routing_key
 * @property {Record<string, unknown>} arguments
 *
 * @typedef {object} Consumer
 * @property {{name: string, vhost: string}} queue
 * @property {string} consumer_tag
 * @property {boolean} ack_required
 * @property {boolean} active
 * @property {number} prefetch_count
 * @property {{number: number, connection_name: string}} channel_details
 * @property {{address: string, user: string}} [client] Missing if the user may not see the connection.
 *
 * @typedef {object} Vhost
 * @property {string} name
 * @property {string} prefix The beginning of the keys of its queues.
 * @property {Queue[]} queues
 * @property {Exchange[]} exchanges
 * @property {Binding[]} bindings
 * @property {Consumer[]} consumers
 */

/**
 * The virtual hosts that the user may open. Lists that were not requested are empty.
 * @param {...("queues" | "exchanges" | "bindings" | "consumers")} lists
 * @returns {Promise<Vhost[]>}
 */
export async function readTopology(...lists) {
  const response = await request(`/v1/topology?db=${selected.db}&lists=${lists}`);
  /** @type {Partial<Vhost>[]} */
  const vhosts = await response.json();
  return vhosts.map((vhost) => ({ name: "", prefix: "", queues: [], exchanges: [], bindings: [], consumers: [], ...vhost }));
}

/**
 * The value of a header or an argument as text.
 * @param {unknown} value
 */
export const fieldText = (value) => (typeof value === "string" ? value : JSON.stringify(value));
