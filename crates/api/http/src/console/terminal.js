// The command line: any command, with completion and help from the server's own table of commands.

import { showDialog, fill, h, setText } from "./dom.js";
import { bytesOf, duration, show, fromBytes } from "./format.js";
import { ServerError, request, runExact, selected } from "./server.js";

/** Lines that were entered, in this tab. Lines with passwords are left out. */
const history = [];
const SECRET = /^\s*(auth|hello|acl\s+setuser|config\s+set\s+.*(pass|secret|key))/i;
/** Commands that destroy much at once, or stop the server. */
const DESTRUCTIVE = /^(flushall|flushdb|shutdown|swapdb|qpurge|cluster forget|script flush|function flush)\b/i;
const LINES_MAX = 2000;
/** What an empty command line offers. */
const EXAMPLES = ["INFO memory", "SCAN 0 COUNT 10", "SET greeting hello", "GET greeting", "SLOWLOG GET 5"];
const output = h("div", { class: "output", role: "log", "aria-label": "Replies", tabindex: 0 });

let table = null;
/** Name → {syntax, summary}, with the subcommands as "CLIENT LIST". */
async function commands() {
  if (table) return table;
  const { components } = await (await request("/v1/openapi.json")).json();
  const found = new Map();
  for (const [name, command] of Object.entries(components.schemas.CommandName["x-commands"])) {
    found.set(name, command);
    for (const [sub, about] of Object.entries(command.subcommands ?? {})) found.set(`${name} ${sub}`, about);
  }
  table = found;
  return table;
}

const ESCAPES = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };

/** Splits a line as redis-cli does: "a b", 'a b', and \n or \xff within double quotes. Returns null if a quote is open. */
export function splitArgs(line) {
  const args = [];
  const pattern = /\s*(?:"((?:\\.|[^"\\])*)"|'((?:\\'|[^'])*)'|([^\s"']\S*))(?=\s|$)/suy;
  const text = line.trimEnd();
  while (pattern.lastIndex < text.length) {
    const found = pattern.exec(text);
    if (found === null) return null;
    const [, double, single, plain] = found;
    if (double === undefined) {
      args.push(plain ?? single.replaceAll("\\'", "'"));
    } else {
      const parts = double.match(/\\x[0-9a-f]{2}|\\.|[^\\]+/gisu) ?? [];
      const bytes = parts.map((part) => (part[0] !== "\\" ? bytesOf(part) : part.length === 4 ? [parseInt(part.slice(2), 16)] : bytesOf(ESCAPES[part[1]] ?? part.slice(1))));
      args.push(fromBytes(Uint8Array.from(bytes.flatMap((part) => [...part]))));
    }
  }
  return args;
}

/** A reply of `runExact` as redis-cli writes it. */
function written(reply, indent = "") {
  if (reply === null) return "(nil)";
  if (Array.isArray(reply)) {
    if (reply.length === 0) return "(empty)";
    const width = String(reply.length).length;
    const inner = `${indent}${" ".repeat(width + 2)}`;
    return reply.map((item, index) => `${index === 0 ? "" : indent}${String(index + 1).padStart(width)}) ${written(item, inner)}`).join("\n");
  }
  if (typeof reply === "string" && /[\r\n]/.test(reply) && indent === "") return reply.trimEnd();
  if (reply.integer !== undefined) return `(integer) ${reply.integer}`;
  if (reply.error !== undefined) return `(error) ${reply.error}`;
  return `"${show(reply).replaceAll('"', '\\"')}"`;
}

export async function terminal(element, _, signal) {
  const input = h("input", { class: "data", "aria-label": "Command", placeholder: "GET greeting", spellcheck: "false", autocapitalize: "none", autocomplete: "off", role: "combobox", "aria-expanded": "false", "aria-controls": "completions", "aria-autocomplete": "list" });
  const help = h("p", { class: "help" });
  const choices = h("ul", { id: "completions", role: "listbox", "aria-label": "Commands" });
  let known = new Map();
  let [place, draft, chosen] = [history.length, "", -1];

  fill(element, h("header", {}, h("h1", {}, "Command line"), h("p", { class: "details" }, "Run commands as in redis-cli. Press Tab to complete a command, and the arrow keys to browse the history.")),
    output, h("form", { class: "prompt", onsubmit: enter }, h("span", { class: "data", "aria-hidden": "true" }, `${selected.db === 0 ? "" : `[${selected.db}]`}>`), input, h("button", { type: "submit", class: "main" }, "Run")), choices, help);

  function complete() {
    const text = input.value.trimStart().toUpperCase();
    if (text === "") {
      fill(help);
      fill(choices, output.children.length === 0 && EXAMPLES.map((line) => h("li", { role: "option", "aria-selected": "false", onclick: () => { input.value = line; input.focus(); complete(); } }, line)));
      return;
    }
    const args = text.split(/\s+/);
    const name = known.has(args.slice(0, 2).join(" ")) ? args.slice(0, 2).join(" ") : args[0];
    const matches = (known.has(name) && text.length > name.length) ? [] : [...known.keys()].filter((other) => other.startsWith(text) && other !== text).slice(0, 8);
    chosen = Math.min(chosen, matches.length - 1);
    const command = known.get(matches[chosen] ?? name);
    input.setAttribute("aria-expanded", String(matches.length > 0));
    fill(choices, matches.map((match, index) => h("li", { id: `choice-${index}`, role: "option", "aria-selected": String(index === chosen), onclick: () => take(match) }, match)));
    if (chosen >= 0) input.setAttribute("aria-activedescendant", `choice-${chosen}`);
    else input.removeAttribute("aria-activedescendant");
    fill(help, command && [h("code", {}, `${matches[chosen] ?? name} ${command.syntax ?? ""}`), h("br"), command.summary]);
  }

  function take(match) {
    input.value = `${match} `;
    chosen = -1;
    input.focus();
    complete();
  }

  input.addEventListener("input", () => { chosen = -1; complete(); });
  input.addEventListener("keydown", (event) => {
    const matches = [...choices.children].map((choice) => choice.textContent);
    if (event.key === "Tab" && !event.shiftKey && matches.length > 0 && input.value) {
      event.preventDefault();
      take(matches[Math.max(chosen, 0)]);
    } else if (event.key === "Escape") {
      fill(choices);
    } else if (event.key === "ArrowUp" || event.key === "ArrowDown") {
      event.preventDefault();
      if (place === history.length) draft = input.value;
      place = Math.max(0, Math.min(history.length, place + (event.key === "ArrowUp" ? -1 : 1)));
      input.value = history[place] ?? draft;
      complete();
    }
  });

  async function enter(event) {
    event.preventDefault();
    const line = input.value.trim();
    if (!line) return;
    if (!SECRET.test(line) && history.at(-1) !== line) history.push(line);
    [place, draft, chosen, input.value] = [history.length, "", -1, ""];
    complete();
    if (/^clear$/i.test(line)) {
      fill(output);
      return;
    }
    const args = splitArgs(line);
    if (args && DESTRUCTIVE.test(args.join(" ")) && !(await showDialog({ title: `Run ${args[0].toUpperCase()}?`, text: "This affects all clients and cannot be undone.", action: "Run", kind: "danger" }))) return;
    const reply = h("pre", {}, "…");
    output.append(h("p", { class: "entered" }, h("code", {}, SECRET.test(line) ? `${line.split(" ")[0]} …` : line)), reply);
    while (output.children.length > LINES_MAX) output.firstChild.remove();
    const begun = performance.now();
    try {
      if (args === null) throw new ServerError("A quote is not closed.");
      const text = written(await runExact(...args));
      setText(reply, text.length > 200000 ? `${text.slice(0, 200000)}\n… and ${text.length - 200000} more characters` : text);
      reply.title = `Completed in ${duration((performance.now() - begun) * 1000)}`;
    } catch (error) {
      if (!(error instanceof ServerError)) throw error;
      reply.classList.add("wrong");
      setText(reply, error.message);
    }
    output.scrollTop = output.scrollHeight;
  }

  commands().then((found) => { known = found; complete(); }).catch(() => {});
  requestAnimationFrame(() => {
    output.scrollTop = output.scrollHeight;
    if (!signal.aborted && matchMedia("(width >= 52rem)").matches) input.focus();
  });
}
