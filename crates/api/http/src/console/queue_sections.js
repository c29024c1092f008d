// The header of the Queues page: its sections, and the choice of the database.

import { h } from "./dom.js";
import { DATABASES, select, selected } from "./server.js";

const SECTIONS = [["", "Queues"], ["exchanges", "Exchanges"], ["consumers", "Consumers"], ["cron", "Cron jobs"]];

/**
 * @param {string} current The last part of the section's address.
 * @param {() => unknown} redraw Called when the user has chosen another database.
 * @param {...unknown} controls
 */
export function sectionHeader(current, redraw, ...controls) {
  const databases = h("select", { "aria-label": "Database", onchange: () => { select(Number(databases.value)); redraw(); } },
    DATABASES.map((db) => h("option", { value: db, selected: db === selected.db }, `Database ${db}`)));
  const links = SECTIONS.map(([path, name]) => h("a", { href: path ? `#/queues//${path}` : "#/queues", "aria-current": path === current && "page" }, name));
  return h("header", {},
    h("div", { class: "row" }, h("h1", {}, "Queues"), h("div", { class: "buttons" }, databases, controls)),
    h("nav", { class: "sections", "aria-label": "Sections" }, links));
}
