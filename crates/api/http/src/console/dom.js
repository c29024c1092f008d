// Builds the page. Text becomes text nodes, never HTML, so nothing that a client has stored can run.

const SVG = "http://www.w3.org/2000/svg";
const SVG_TAGS = new Set(["svg", "path", "line", "circle", "rect", "g"]);

/**
 * An element. `properties` are attributes, `on…` listeners, or `value` and the like that exist only as properties.
 * Children are nodes or text; null and false are left out.
 * @template {string} Tag
 * @param {Tag} tag
 * @param {Record<string, unknown>} [properties]
 * @param {...unknown} children
 * @returns {Tag extends keyof HTMLElementTagNameMap ? HTMLElementTagNameMap[Tag] : SVGElement}
 */
export function h(tag, properties = {}, ...children) {
  const element = SVG_TAGS.has(tag) ? document.createElementNS(SVG, tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (value === null || value === undefined || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "value" || name === "checked" || name === "files") element[name] = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  add(element, children);
  return element;
}

function add(element, children) {
  for (const child of children.flat(Infinity)) {
    if (child !== null && child !== undefined && child !== false) element.append(child);
  }
}

/** Replaces what is in an element. */
export function fill(element, ...children) {
  element.replaceChildren();
  add(element, children);
  return element;
}

/** Sets text only if it is different, so that a selection survives. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/**
 * Makes the children of `parent` show `items`, and keeps the elements of items that stay. So nothing loses the focus,
 * and nothing moves that has not changed. `make(item)` returns an element with a function `update(item)`.
 */
export function list(parent, items, keyOf, make) {
  const old = new Map([...parent.children].map((element) => [element.itemKey, element]));
  const kept = items.map((item) => {
    const key = keyOf(item);
    const element = old.get(key) ?? Object.assign(make(item), { itemKey: key });
    element.item = item;
    element.update?.(item);
    old.delete(key);
    return element;
  });
  for (const element of old.values()) element.remove();
  kept.forEach((element, index) => {
    if (parent.children[index] !== element) parent.insertBefore(element, parent.children[index] ?? null);
  });
}

/** A button. `kind` is "main", "quiet" or "danger". */
export function button(text, onclick, kind = "") {
  return h("button", { type: "button", class: kind, onclick }, text);
}

/** What a view shows if there is nothing: a sentence, and what to do. */
export function empty(title, ...rest) {
  return h("div", { class: "empty" }, h("p", {}, h("strong", {}, title)), rest);
}

/**
 * @typedef {object} Field An input of a dialog.
 * @property {string} name
 * @property {string} label
 * @property {string | number} [value]
 * @property {string} [note]
 * @property {string} [type]
 * @property {string} [placeholder]
 * @property {boolean} [required]
 * @property {boolean} [large] Whether it has several lines.
 * @property {number} [min]
 * @property {number | string} [step]
 * @property {string[][]} [options] The values and labels of a selection.
 */

/**
 * A dialog with a form. Resolves to the form's values, or to null if it was closed.
 * @param {{title: string, text?: unknown, fields?: Field[], action: string, kind?: string}} options
 * @returns {Promise<Record<string, string> | null>}
 */
export function showDialog({ title, text, fields = [], action, kind = "main" }) {
  return new Promise((resolve) => {
    const inputs = fields.map((field) => {
      const input = field.options
        ? h("select", { name: field.name }, field.options.map(([value, label]) => h("option", { value }, label)))
        : h(field.large ? "textarea" : "input", {
            name: field.name, required: field.required, spellcheck: "false", autocomplete: "off", rows: field.large && Math.min(16, Math.max(3, String(field.value ?? "").length / 50)),
            type: field.large ? null : field.type ?? "text", placeholder: field.placeholder, min: field.min, step: field.step,
          });
      if (field.value !== undefined) input.value = field.value;
      return h("label", {}, h("span", {}, field.label), input, field.note && h("small", {}, field.note));
    });
    const close = (result) => {
      dialog.close();
      dialog.remove();
      resolve(result);
    };
    const form = h("form", {
      onsubmit: (event) => {
        event.preventDefault();
        close(Object.fromEntries(new FormData(form)));
      },
    }, h("h2", {}, title), text && h("p", {}, text), inputs, h("div", { class: "buttons" },
      button("Cancel", () => close(null), "quiet"), h("button", { type: "submit", class: kind }, action)));
    const dialog = h("dialog", { "aria-label": title, oncancel: () => close(null) }, form);
    document.body.append(dialog);
    dialog.showModal();
    form.querySelector("input, textarea, select, .danger, .main")?.focus();
  });
}

/**
 * Asks before an action that cannot be undone. Resolves to whether the user agreed.
 * @param {string} title The question.
 * @param {string} action The label of the button that agrees.
 * @param {unknown} [text]
 */
export async function confirmAction(title, action, text = "This cannot be undone.") {
  return (await showDialog({ title, text, action, kind: "danger" })) !== null;
}

/** Shows a temporary notification at the bottom of the window. */
export function notice(text, kind = "") {
  const line = h("p", { class: `notice ${kind}` }, text);
  document.getElementById("notices").append(line);
  setTimeout(() => line.remove(), kind === "wrong" ? 8000 : 4000);
}

/** A server that answers slowly is asked less often: the pause is this many times as long as the answer took. */
const PAUSE = { factor: 20, longest: 10000 };

/** Runs `task` at once and then every few seconds, but not while the page is hidden, until `signal` ends it. */
export function every(seconds, signal, task) {
  let timer = null;
  let runs = false;
  async function turn(isFirst = false) {
    timer = null;
    if (signal.aborted || document.hidden || runs) return;
    runs = true;
    const begun = performance.now();
    try {
      await task();
    } catch (error) {
      // During an outage, the page keeps its data and tries again. `health.js` tells the user.
      if (isFirst || (error.status !== 503 && error.code !== "CLUSTERDOWN")) throw error;
    }
    runs = false;
    const pause = Math.max(seconds * 1000, Math.min(PAUSE.longest, (performance.now() - begun) * PAUSE.factor));
    if (!signal.aborted && timer === null) timer = setTimeout(turn, pause);
  }
  document.addEventListener("visibilitychange", () => timer === null && turn(), { signal });
  signal.addEventListener("abort", () => clearTimeout(timer));
  return turn(true);
}
