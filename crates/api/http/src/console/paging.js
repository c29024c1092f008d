// Lists that show one page at first, and the next one with "Show more". No list drops an item.

import { button, fill, h, list } from "./dom.js";
import { tableOf } from "./form.js";
import { count } from "./format.js";
import { ServerError } from "./server.js";

/** Items of one page. */
export const PAGE = 100;
/** How long a search for the next page runs before the user must continue it. */
const SEARCH_MS = 2000;
/** How long a page of the console waits for its first items. */
const READY_MS = 100;

/**
 * As `tableOf`. On a phone, each row is a block, and a cell's `data-label` replaces its heading.
 * @type {typeof tableOf}
 */
export const stackedTable = (label, headings, body) => Object.assign(tableOf(label, headings, body), { className: "stacked" });

/**
 * @template Item
 * @typedef {object} Source
 * @property {() => Promise<{items: Item[], isLast: boolean}>} read Takes one step of limited cost. It may find nothing.
 * @property {(items: Item[]) => Node[] | Promise<Node[]>} rows Makes the elements of one page.
 * @property {unknown} none What to show if there are no items.
 * @property {() => string} [progress] Says how far an unfinished search has come.
 */

/**
 * A list that is read from the server in steps.
 * @template Item
 * @param {Element} frame The table or list.
 * @param {Element} body The part of `frame` that receives the rows.
 * @param {Source<Item>} source
 * @param {AbortSignal} signal
 * @returns {{element: HTMLElement, ready: Promise<unknown>}} `ready` resolves with the first page, or after a short time.
 */
export function pagedList(frame, body, source, signal) {
  const foot = h("div", { class: "foot" });
  const scroll = h("div", { class: "scroll", hidden: true }, frame);
  /** @type {Item[]} */
  let unshown = [];
  let isRead = false;

  async function showPage() {
    fill(foot, h("p", { class: "soft" }, "Loading…"));
    let problem = "";
    try {
      const deadline = performance.now() + SEARCH_MS;
      while (!isRead && unshown.length <= PAGE && performance.now() < deadline && !signal.aborted) {
        const { items, isLast } = await source.read();
        [unshown, isRead] = [unshown.concat(items), isLast];
      }
      body.append(...await source.rows(unshown.slice(0, PAGE)));
      unshown = unshown.slice(PAGE);
    } catch (error) {
      if (!(error instanceof ServerError)) throw error;
      problem = error.message;
    }
    scroll.hidden = body.children.length === 0;
    if (problem) fill(foot, h("p", { class: "wrong" }, problem), button("Try again", showPage));
    else if (unshown.length > 0) fill(foot, button("Show more", showPage));
    else if (!isRead) fill(foot, button("Show more", showPage), h("p", { class: "soft" }, source.progress?.() ?? "The search is not finished."));
    else fill(foot, scroll.hidden && source.none);
  }

  const ready = Promise.race([showPage(), new Promise((resolve) => setTimeout(resolve, READY_MS))]);
  return { element: h("div", { class: "content" }, scroll, foot), ready };
}

/**
 * The `read` of a source whose items are known.
 * @template Item
 * @param {Item[]} items
 */
export const known = (items) => async () => ({ items, isLast: true });

/**
 * A list whose items are replaced from time to time. The number of pages that the user has opened stays.
 * @template Item
 * @param {Element} body Receives the rows.
 * @param {(item: Item) => string} keyOf
 * @param {(item: Item) => Element} make As for `list` in dom.js.
 * @param {number} [page] Items of one page.
 * @returns {{foot: HTMLElement, draw: (items: Item[]) => void}}
 */
export function liveList(body, keyOf, make, page = PAGE) {
  /** @type {Item[]} */
  let latest = [];
  let limit = page;
  const rest = h("p", { class: "soft" });
  const foot = h("div", { class: "foot", hidden: true }, button("Show more", () => { limit += page; draw(latest); }), rest);
  /** @param {Item[]} items */
  function draw(items) {
    latest = items;
    list(body, items.slice(0, limit), keyOf, make);
    foot.hidden = items.length <= limit;
    rest.textContent = foot.hidden ? "" : `Showing ${count(limit)} of ${count(items.length)}.`;
  }
  return { foot, draw };
}
