// Names and glob patterns as the user types them. A name can contain any bytes.

import { bytesOf, fromBytes, show } from "./format.js";
import { splitArgs } from "./terminal.js";

/** @typedef {string | {base64: string}} Bytes A name or value in the API. */

const QUOTED = /^".*\\.*"$/s;
const [STAR, QUESTION, OPEN, CLOSE, BACKSLASH, CARET, DASH] = bytesOf("*?[]\\^-");

/**
 * Parses typed text. Text in double quotes that contains a backslash has the escapes of redis-cli: "a\xff".
 * @param {string} text
 * @returns {Bytes}
 */
export function parseName(text) {
  const args = QUOTED.test(text) ? splitArgs(text) : null;
  return args?.length === 1 ? args[0] : text;
}

/**
 * Returns the text that `parseName` turns into this name.
 * @param {Bytes} name
 */
export function editableName(name) {
  if (typeof name === "string" && show(name) === name && !QUOTED.test(name)) return name;
  const characters = Array.from(bytesOf(name), (byte) => {
    if (byte < 32 || byte > 126) return `\\x${byte.toString(16).padStart(2, "0")}`;
    return String.fromCharCode(byte).replace(/["\\]/, "\\$&");
  });
  return `"${characters.join("")}"`;
}

/**
 * Returns the pattern that matches all names with a prefix.
 * @param {Bytes} prefix
 * @returns {Bytes}
 */
export function prefixPattern(prefix) {
  const special = [STAR, QUESTION, OPEN, CLOSE, BACKSLASH];
  const escaped = [...bytesOf(prefix)].flatMap((byte) => (special.includes(byte) ? [BACKSLASH, byte] : [byte]));
  return fromBytes(Uint8Array.from([...escaped, STAR]));
}

/**
 * Whether typed text has a wildcard.
 * @param {string} text
 */
export const isPattern = (text) => /[*?[]/.test(text);

/**
 * Returns the pattern for the text in a search box. Text with a wildcard must match the whole name, and other text any
 * part of it.
 * @param {string} text
 * @returns {Bytes}
 */
export function searchPattern(text) {
  const name = parseName(text);
  return isPattern(text) ? name : fromBytes(Uint8Array.from([STAR, ...bytesOf(prefixPattern(name))]));
}

/**
 * Parses a pattern into a step for each byte that it matches. A star is null.
 * @param {Uint8Array} pattern
 */
function parsePattern(pattern) {
  /** @type {(((byte: number) => boolean) | null)[]} */
  const steps = [];
  let at = 0;
  const literal = () => {
    if (pattern[at] === BACKSLASH && at + 1 < pattern.length) at += 1;
    return pattern[at++];
  };
  const byteClass = () => {
    const isNegated = pattern[at] === CARET;
    at += Number(isNegated);
    /** @type {number[][]} */
    const ranges = [];
    while (at < pattern.length && pattern[at] !== CLOSE) {
      const isRange = pattern[at] !== BACKSLASH && pattern[at + 1] === DASH && at + 2 < pattern.length;
      ranges.push(isRange ? [pattern[at], pattern[at + 2]] : [literal()]);
      if (isRange) at += 3;
    }
    at += 1;
    return (/** @type {number} */ byte) => isNegated !== ranges.some((ends) => Math.min(...ends) <= byte && byte <= Math.max(...ends));
  };
  while (at < pattern.length) {
    const first = pattern[at];
    const wanted = literal();
    if (first === STAR) steps.push(null);
    else if (first === QUESTION) steps.push(() => true);
    else if (first === OPEN) steps.push(byteClass());
    else steps.push((byte) => byte === wanted);
  }
  return steps;
}

/**
 * Returns a function that matches values as SCAN's MATCH does. A regular expression could take exponential time.
 * @param {Bytes} pattern
 * @returns {(value: Bytes) => boolean}
 */
export function matcher(pattern) {
  const steps = parsePattern(bytesOf(pattern));
  return (value) => {
    const bytes = bytesOf(value);
    let [step, at, starStep, starAt] = [0, 0, -1, 0];
    while (at < bytes.length) {
      if (steps[step] === null) [starStep, starAt] = [step++, at];
      else if (steps[step]?.(bytes[at])) [step, at] = [step + 1, at + 1];
      else if (starStep >= 0) [step, at] = [starStep + 1, ++starAt];
      else return false;
    }
    return steps.slice(step).every((rest) => rest === null);
  };
}
