// Numbers, sizes, times and bytes, as people read them.

const COUNT = new Intl.NumberFormat("en");

/** 1234567 → "1,234,567" */
export const count = (number) => COUNT.format(Math.round(number));

/** 1234567 → "1.23 million", 123456 → "123,000". Below 100,000, the exact number. */
export function about(number) {
  if (number < 1e5) return count(number);
  if (number < 1e6) return count(Math.round(number / 1e3) * 1e3);
  return number < 1e9 ? `${digits(number / 1e6)} million` : `${digits(number / 1e9)} billion`;
}

/** Three digits: 1.23, 12.3, 123. */
function digits(number) {
  const places = number >= 99.95 || Number.isInteger(number) ? 0 : number >= 9.995 ? 1 : 2;
  return COUNT.format(Number(number.toFixed(places)));
}

/** "1 job", "2 jobs" */
export const some = (number, one, many = `${one}s`) => `${count(number)} ${Math.round(number) === 1 ? one : many}`;

/** A figure and its unit, so that the unit can be smaller: "1.5 GB" → ["1.5", "GB"]. */
export const unitOf = (text) => /^([^ ]*) ?(.*)$/.exec(text).slice(1);

/** Bytes with a unit: "1.5 GB". A kilobyte has 1,024 bytes, as in the server's settings. */
export function size(bytes) {
  const units = ["bytes", "KB", "MB", "GB", "TB"];
  let unit = 0;
  while (bytes >= 999.5 && unit < units.length - 1) {
    bytes /= 1024;
    unit += 1;
  }
  return unit === 0 && bytes === 1 ? "1 byte" : `${digits(bytes)} ${units[unit]}`;
}

/** Microseconds with a unit: "340 µs". */
export function duration(microseconds) {
  if (microseconds < 999.5) return `${digits(microseconds)} µs`;
  return microseconds < 999500 ? `${digits(microseconds / 1e3)} ms` : `${digits(microseconds / 1e6)} s`;
}

/** Seconds as people say them: "3 min", "2 days". */
export function time(seconds) {
  if (seconds < 1) return "less than 1 s";
  if (seconds < 100) return `${Math.round(seconds)} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 129600) return `${Math.round(seconds / 3600)} h`;
  return some(seconds / 86400, "day");
}

/** A moment, in the time zone of the browser. */
export function moment(milliseconds) {
  const date = new Date(milliseconds);
  const isToday = date.toDateString() === new Date().toDateString();
  return date.toLocaleString("en-GB", isToday ? { timeStyle: "medium" } : { dateStyle: "medium", timeStyle: "short" });
}

/** The types whose names in TYPE are those of Redis modules. */
const MODULE_TYPES = new Map([["MBbloom--", "Bloom filter"], ["ReJSON-RL", "JSON"]]);

/** The name of a type for people, from the reply to TYPE. */
export const typeName = (type) => MODULE_TYPES.get(type) ?? type;

// In the API, an argument or value is a string, or {base64: "…"} if its bytes are not text.

/** A value as text. Bytes that are not text, and characters that cannot be seen, become \xNN. */
export function show(value) {
  if (value === null || value === undefined) return "";
  if (typeof value !== "object") return String(value).replace(/[\0-\x1f\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g, escaped);
  return Array.from(bytesOf(value), (byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : escape(byte))).join("");
}

const escape = (code) => `\\x${code.toString(16).padStart(2, "0")}`;
const escaped = (character) => (character === "\n" ? "\\n" : character.charCodeAt(0) < 256 ? escape(character.charCodeAt(0)) : `\\u${character.charCodeAt(0).toString(16)}`);

/** The bytes of a value. */
export function bytesOf(value) {
  if (value === null || typeof value !== "object") return new TextEncoder().encode(String(value ?? ""));
  return Uint8Array.from(atob(value.base64), (character) => character.charCodeAt(0));
}

/** The value with these bytes. */
export function fromBytes(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return { base64: btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")) };
  }
}

/** A value as a part of an address, and back. */
export function pathOf(value) {
  if (typeof value === "string") return encodeURIComponent(value.toWellFormed?.() ?? value);
  return Array.from(bytesOf(value), (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
}

export function decodePath(path) {
  const bytes = [];
  for (let at = 0; at < path.length; at += 1) {
    if (path[at] === "%") {
      bytes.push(parseInt(path.slice(at + 1, at + 3), 16));
      at += 2;
    } else {
      bytes.push(...new TextEncoder().encode(path[at]));
    }
  }
  return fromBytes(Uint8Array.from(bytes));
}

/** Bytes as lines of 16: place, hexadecimal digits, text. */
export function hex(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const row = Array.from(bytes.slice(at, at + 16));
    const digits = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const text = row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits.padEnd(47)}  ${text}`);
  }
  return lines.join("\n");
}
