// Runs what the user has asked for, and shows why the server refused it.

import { h } from "./dom.js";
import { explain, labeled, showForm, textInput } from "./form.js";

/** @import { Field } from "./dom.js" */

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
