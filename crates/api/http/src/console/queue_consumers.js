// The AMQP consumers of all queues, or of one.

import { empty, every, fill, h, setText } from "./dom.js";
import { count, pathOf, show } from "./format.js";
import { liveList, stackedTable } from "./paging.js";
import { sectionHeader } from "./queue_sections.js";
import { readTopology } from "./queue_topology.js";
import { ServerError } from "./server.js";

/**
 * @import { Consumer, Vhost } from "./queue_topology.js"
 * @typedef {Consumer & {key: string}} Row `key` is that of its queue.
 */

/**
 * A table of consumers. `draw` returns their number.
 * @param {string} [queueKey] Only the consumers of this queue.
 */
export function consumerTable(queueKey) {
  const body = h("tbody");
  const table = stackedTable("Consumers", [...(queueKey === undefined ? ["Queue"] : []), "Consumer", "Client", "State", "Prefetch#"], body);
  const { foot, draw } = liveList(body, (/** @type {Row} */ row) => JSON.stringify([row.key, row.channel_details, row.consumer_tag, row.active]), (row) => h("tr", {},
    queueKey === undefined && h("td", { class: "word" }, h("a", { class: "data", href: `#/queues/${pathOf(row.key)}` }, show(row.key))),
    h("th", { scope: "row", class: "word" }, h("span", { class: "data" }, show(row.consumer_tag)), !row.ack_required && h("small", {}, "no acknowledgements")),
    h("td", {}, row.client ? [row.client.address, h("small", { class: "below" }, `user ${show(row.client.user)}`)] : h("span", { class: "soft" }, "Another user")),
    h("td", { class: `state ${row.active ? "good" : "watch"}` }, row.active ? "Active" : "Standby"),
    h("td", { class: "number", "data-label": "prefetch" }, row.prefetch_count === 0 ? "no limit" : count(row.prefetch_count))));
  const element = h("div", { class: "content" }, h("div", { class: "scroll" }, table), foot);
  return {
    element,
    /** @param {Vhost[]} vhosts */
    draw(vhosts) {
      const all = vhosts.flatMap((vhost) => vhost.consumers.map((consumer) => ({ ...consumer, key: vhost.prefix + consumer.queue.name })));
      const rows = all.filter((row) => queueKey === undefined || row.key === queueKey);
      draw(rows);
      element.hidden = rows.length === 0;
      return rows.length;
    },
  };
}

/**
 * The section "Consumers".
 * @param {HTMLElement} element
 * @param {string[]} _parts
 * @param {AbortSignal} signal
 * @param {() => unknown} redraw
 */
export async function consumers(element, _parts, signal, redraw) {
  const table = consumerTable();
  const problem = h("p", { class: "wrong" });
  const none = empty("There are no AMQP consumers.", h("p", {}, "Workers of other protocols do not subscribe. The page of each queue counts those that wait."));
  none.hidden = table.element.hidden = true;
  fill(element, sectionHeader("consumers", redraw), problem, table.element, none);
  await every(3, signal, async () => {
    try {
      none.hidden = table.draw(await readTopology("consumers")) > 0;
      setText(problem, "");
    } catch (error) {
      if (!(error instanceof ServerError)) throw error;
      setText(problem, error.message);
    }
  });
}
