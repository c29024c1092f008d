// Starts the console: chooses the page for the address, and keeps the menu.
//
//   findings.js  the health report             health.js    the Health page, outages
//   main.js      this file                     overview.js  findings, charts
//   server.js    requests                      keys.js      finding keys        value.js  one key
//   dom.js       elements, lists, dialogs      terminal.js  commands
//   format.js    numbers, sizes, bytes         queues.js    queues and their jobs
//   chart.js     charts                        blobs.js     buckets and files
//   figures.js   metrics                        nodes.js     members of the cluster
//   login.js     user and password             activity.js  slow log, clients, backups
//   pubsub.js    channels and messages         users.js     users and permissions
//   slow.js      reasons of slow commands      used.js      hot keys, memory by prefix
//   shards.js    shards on the Nodes page      quotas.js    quotas
//   storage.js   memory and disk               cluster.js   the load of all nodes, a standby's lag
//
// An address is #/page/part/part. Each page is a function that receives its element, the parts and a signal that ends
// what it has begun.

import { fill, h } from "./dom.js";
import { isLoggedIn, logIn, ServerError, userName, watch } from "./server.js";
import { currentHealth, lacksQuorum, onHealth, startPolling, stopPolling } from "./findings.js";
import { health, healthIndicators, noQuorum } from "./health.js";
import { login } from "./login.js";
import { overview } from "./overview.js";
import { keys } from "./keys.js";
import { pubsub } from "./pubsub.js";
import { users } from "./users.js";
import { quotas } from "./quotas.js";
import { terminal } from "./terminal.js";
import { queues } from "./queues.js";
import { blobs } from "./blobs.js";
import { nodes } from "./nodes.js";
import { activity } from "./activity.js";

const PAGES = [
  ["", "Overview", overview],
  ["health", "Health", health],
  ["keys", "Keys", keys],
  ["queues", "Queues", queues],
  ["blobs", "Blobs", blobs],
  ["pubsub", "Pub/Sub", pubsub],
  ["commands", "Command line", terminal],
  ["activity", "Activity", activity],
  ["users", "Users", users],
  ["quotas", "Quotas", quotas],
  ["nodes", "Nodes", nodes],
];

/** The pages that work without a leader. They show the findings themselves. */
const LOCAL_PAGES = [overview, health, nodes];

const [main, nav, who] = ["main", "nav", "who"].map((id) => document.getElementById(id));
const links = PAGES.map(([path, name]) => h("a", { href: `#/${path}` }, name));
nav.append(...links);

const banner = healthIndicators(links[PAGES.findIndex(([, , show]) => show === health)]);

let page = new AbortController();
/** The page has no data, so it is loaded again when the quorum returns. */
let isEmpty = false;
let shown = null;
/** What a page has returned: a function for other parts of its own address. It returns false to begin anew. */
let move = null;

async function open() {
  const [path, ...parts] = location.hash.replace(/^#\/?/, "").split("/");
  const index = Math.max(0, PAGES.findIndex(([name]) => name === path));
  const [, name, show] = PAGES[index];
  main.ariaBusy = "true";
  if (show === shown && move && (await move(parts)) !== false) {
    main.ariaBusy = "false";
    return;
  }
  page.abort();
  page = new AbortController();
  [shown, move] = [show, null];
  const { signal } = page;
  links.forEach((link, at) => (at === index ? link.setAttribute("aria-current", "page") : link.removeAttribute("aria-current")));
  links[index].scrollIntoView({ block: "nearest" });
  document.title = `${name} · Larder`;
  // The old page stays until the new one has something to show, so nothing flickers.
  const element = h("div", { class: `page ${path || "overview"}` });
  let hasBanner = false;
  try {
    const needsLeader = !LOCAL_PAGES.includes(show);
    const isBlocked = needsLeader && lacksQuorum(await currentHealth());
    if (signal.aborted) return;
    [isEmpty, hasBanner] = [isBlocked, needsLeader && !isBlocked];
    const next = await (isBlocked ? noQuorum(element, name, signal) : show(element, parts, signal));
    if (!signal.aborted) move = next;
  } catch (error) {
    if (signal.aborted) return;
    if (!(error instanceof ServerError)) throw error;
    isEmpty = true;
    fill(element, h("h1", {}, name), h("p", { class: "wrong" }, error.message));
  }
  if (!signal.aborted) {
    fill(main, hasBanner && banner, element);
    main.ariaBusy = "false";
    scrollTo(0, 0);
  }
}

function showUser() {
  fill(who, h("span", {}, "Logged in as ", h("strong", {}, userName())),
    isLoggedIn() && h("button", { type: "button", class: "quiet", onclick: () => { logIn(null); start(); } }, "Log out"),
    h("a", { href: "v1/docs" }, "HTTP API"));
}

function start() {
  shown = null;
  showUser();
  startPolling();
  open();
}

function showLogin() {
  stopPolling();
  page.abort();
  shown = null;
  for (const link of links) link.removeAttribute("aria-current");
  fill(who);
  login(main, start);
}

const lost = h("p", { class: "lost", hidden: true }, "The server is not responding. Retrying…");
document.body.append(lost);
watch({ login: showLogin, response: (isReachable) => { lost.hidden = isReachable; } });
addEventListener("hashchange", open);
let hadQuorum = true;
onHealth((report) => {
  if (report.status === "unknown" || hadQuorum !== lacksQuorum(report)) return;
  hadQuorum = !hadQuorum;
  // A page that shows data stays, because it may have unsaved input.
  if (shown && !LOCAL_PAGES.includes(shown) && (isEmpty || main.ariaBusy === "true")) {
    shown = null;
    open();
  }
});
start();
