// Shows and edits stored text without changing what the user did not touch.

/** Deeper JSON is not indented, because the indentation would be much larger than the value. */
const DEPTH_MAX = 100;
const INDENTED_CHARACTERS_MAX = 64 << 20;
const LINE_ENDING = /\r\n|\r|\n/g;
/** The tokens of valid JSON: a string, an empty container, punctuation, or a number or literal. */
export const JSON_TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;

/**
 * Indents a JSON object or array. Only white space changes, so numbers, escapes and the order of names stay as stored.
 * @param {string} text
 * @returns {string | undefined} Undefined if the text is not such JSON.
 */
export function indentJson(text) {
  if (!/^\s*[[{]/.test(text)) return undefined;
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }
  let [indented, depth] = ["", 0];
  const newLine = () => `\n${"  ".repeat(depth)}`;
  for (const [token] of text.matchAll(JSON_TOKEN)) {
    if (indented.length > INDENTED_CHARACTERS_MAX) return undefined;
    if (token === "{" || token === "[") {
      depth += 1;
      if (depth > DEPTH_MAX) return undefined;
      indented += token + newLine();
    } else if (token === "}" || token === "]") {
      depth -= 1;
      indented += newLine() + token;
    } else if (token === ",") {
      indented += token + newLine();
    } else {
      indented += token === ":" ? ": " : token;
    }
  }
  return indented;
}

/**
 * Restores the line endings that a textarea has replaced with LF. Each line keeps its ending. A new line gets CRLF if
 * most lines of the original have it, and otherwise LF.
 * @param {string} original The text that was put into the textarea.
 * @param {string} edited The text that the textarea holds now.
 * @returns {string} Equal to `original` if nothing was edited.
 */
export function restoreLineEndings(original, edited) {
  const [before, after] = [original.split(LINE_ENDING), edited.split(LINE_ENDING)];
  const endings = original.match(LINE_ENDING) ?? [];
  const usual = endings.filter((ending) => ending === "\r\n").length * 2 > endings.length ? "\r\n" : "\n";
  const shorter = Math.min(before.length, after.length);
  let [head, tail] = [0, 0];
  while (head < shorter && before[head] === after[head]) head += 1;
  while (head + tail < shorter && before.at(-1 - tail) === after.at(-1 - tail)) tail += 1;

  // Between the first and the last edit, lines are recognized by their text.
  /** @type {Map<string, string[]>} */
  const endingsByLine = new Map();
  for (let index = before.length - tail - 1; index >= head; index -= 1) {
    const known = endingsByLine.get(before[index]) ?? [];
    known.push(endings[index]);
    endingsByLine.set(before[index], known);
  }
  /** @type {(line: string, index: number) => string | undefined} */
  const endingOf = (line, index) => {
    if (index < head) return endings[index];
    if (index >= after.length - tail) return endings[index + before.length - after.length];
    const replacesLine = index < before.length - tail;
    return endingsByLine.get(line)?.pop() ?? (replacesLine ? endings[index] : undefined);
  };
  return after.map((line, index) => (index === after.length - 1 ? line : line + (endingOf(line, index) ?? usual))).join("");
}
