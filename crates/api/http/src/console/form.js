// Buttons and forms that send commands, and show why the server refuses them. A refused form stays open.

import { button, h, notice, setText } from "./dom.js";
import { ServerError } from "./server.js";

/** @import { Field } from "./dom.js" */

/**
 * Returns the message of a refusal, or "" for a canceled request. Throws any other error.
 * @param {unknown} error
 */
export function messageOf(error) {
  if (error instanceof DOMException && error.name === "AbortError") return "";
  if (!(error instanceof ServerError)) throw error;
  return error.code === "CHANGED" ? "Nothing was changed: another client modified this key first." : error.message;
}

/**
 * Shows a refusal as a notification.
 * @param {unknown} error
 */
export function explain(error) {
  const message = messageOf(error);
  if (message) notice(message, "wrong");
}

/**
 * Runs a task. A refusal becomes a notification.
 * @param {() => unknown} task
 * @returns {Promise<boolean>} False if it was refused or aborted.
 */
export async function attempt(task) {
  try {
    await task();
    return true;
  } catch (error) {
    explain(error);
    return false;
  }
}

/**
 * A button that shows a refusal of its task as a notification.
 * @param {string} label
 * @param {() => Promise<unknown>} task
 * @param {string} [kind]
 */
export const actionButton = (label, task, kind) => button(label, () => attempt(task), kind);

/**
 * A single-line input for a name or a value.
 * @param {Record<string, unknown>} [properties]
 */
export const textInput = (properties) => h("input", { spellcheck: "false", autocomplete: "off", autocapitalize: "none", ...properties });

/**
 * An input with its label, and optionally a note below it.
 * @param {string} label
 * @param {HTMLElement} input
 * @param {unknown} [note]
 */
export function labeled(label, input, note) {
  input.setAttribute("aria-label", label);
  if (typeof note === "string") input.setAttribute("aria-description", note);
  return h("label", {}, h("span", {}, label), input, note ? h("small", {}, note) : null);
}

/**
 * A table. A heading that ends with "#" is that of a numeric column, and "" that of a column of buttons.
 * @param {string} label
 * @param {string[]} headings
 * @param {HTMLElement} body
 */
export function tableOf(label, headings, body) {
  const cells = headings.map((text) => h("th", { class: text.endsWith("#") && "number" }, text.replace(/#$/, "") || h("span", { class: "unseen" }, "Change")));
  return h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, cells)), body);
}

/**
 * Shows a dialog until `submit` succeeds or the user cancels. Resolves to whether it succeeded.
 * @param {object} options
 * @param {string} options.title
 * @param {unknown} options.body
 * @param {string | HTMLButtonElement} options.action The submit button, or its label.
 * @param {(signal: AbortSignal) => Promise<boolean | void>} options.submit Returns false to keep the dialog open. The signal
 *   aborts when the dialog closes.
 * @returns {Promise<boolean>}
 */
export function showForm({ title, body, action, submit }) {
  return new Promise((resolve) => {
    const open = new AbortController();
    const accept = typeof action === "string" ? h("button", { type: "submit", class: "main" }, action) : action;
    const wrong = h("p", { class: "wrong", role: "alert" });
    /** @param {boolean} isDone */
    const close = (isDone) => {
      open.abort();
      dialog.close();
      dialog.remove();
      resolve(isDone);
    };
    /** @param {Event} event */
    async function onsubmit(event) {
      event.preventDefault();
      setText(wrong, "");
      accept.disabled = true;
      try {
        if ((await submit(open.signal)) !== false) close(true);
      } catch (error) {
        setText(wrong, messageOf(error));
        wrong.scrollIntoView({ block: "nearest" });
      } finally {
        accept.disabled = false;
      }
    }
    const buttons = h("div", { class: "buttons" }, button("Cancel", () => close(false), "quiet"), accept);
    const dialog = h("dialog", { "aria-label": title, oncancel: () => close(false) }, h("form", { onsubmit }, h("h2", {}, title), body, wrong, buttons));
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** @param {Field} field */
function inputOf({ value, options, large, required, placeholder, type, min }) {
  if (options) return h("select", {}, options.map(([option, label]) => h("option", { value: option, selected: option === value }, label)));
  return large ? h("textarea", { rows: 3, spellcheck: "false", value }) : textInput({ value, required, placeholder, type, min });
}

/**
 * Shows a form with these fields until `task` accepts its values.
 * @param {{title: string, text?: string, fields: Field[], action: string}} form
 * @param {(values: Record<string, string>) => Promise<boolean | void>} task As `submit` of `showForm`.
 * @returns {Promise<boolean>} False if the user cancelled.
 */
export function submitForm({ title, text, fields, action }, task) {
  const inputs = fields.map(inputOf);
  const body = [text && h("p", {}, text), fields.map((field, index) => labeled(field.label, inputs[index], field.note))];
  return showForm({ title, body, action, submit: () => task(Object.fromEntries(fields.map((field, index) => [field.name, inputs[index].value]))) });
}
