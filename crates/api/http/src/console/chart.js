// Time series charts, drawn as SVG. The thick baseline is zero.

import { h, setText, fill } from "./dom.js";
import { moment, unitOf } from "./format.js";

/** Seconds that a chart shows at first, and at most. */
const WINDOW = { first: 60, last: 600 };
/** Milliseconds without a sample that leave a gap in the line. */
const GAP = 30000;

/** The next of 1, 2, 5, 10, 20 … above a value, so that the scale changes seldom. */
function roundUp(value, base) {
  let step = base;
  for (;;) {
    for (const factor of [1, 2, 5]) if (value <= step * factor) return step * factor;
    step *= 10;
  }
}

/** The parts of a series in which every sample has a value, and none is missing. */
function unbroken(samples, of) {
  const parts = [];
  let last = null;
  for (const sample of samples) {
    const value = of(sample);
    if (value === null || value === undefined) last = null;
    else if (last !== null && sample.time - last < GAP) parts.at(-1).push(sample);
    else parts.push([sample]);
    if (value !== null && value !== undefined) last = sample.time;
  }
  return parts;
}

/**
 * A chart of `lines`, such as {name: "p99", of: (sample) => number}. `format` writes a value; `least` is the smallest
 * scale, so that noise near zero stays small.
 */
export function chart({ title, lines, format, least = 1 }) {
  const figures = lines.map((line) => {
    const [value, unit] = [h("strong", {}, "–"), h("span", { class: "unit" })];
    return { ...line, value, unit, element: h("span", { class: "figure" }, value, unit, line.name && h("span", { class: `key ${line.kind ?? ""}` }, line.name)) };
  });
  const paths = lines.map((line) => h("path", { class: `line ${line.kind ?? ""}` }));
  const area = h("path", { class: "area" });
  const cursor = h("path", { class: "cursor" });
  const scale = h("span", { class: "scale" });
  const when = h("span", { class: "when" });
  const picture = h("svg", { viewBox: "0 0 1000 100", preserveAspectRatio: "none", "aria-hidden": "true" }, area, paths, cursor);
  const plot = h("div", { class: "plot" }, scale, picture);
  const element = h("section", { class: "chart", "aria-label": title },
    h("h2", {}, title, when), h("div", { class: "figures" }, figures.map((figure) => figure.element)), plot);

  let samples = [];
  let pointed = null;
  let from = 0;
  let span = 1;

  function showValues() {
    const sample = pointed === null ? samples.at(-1) : nearest(pointed);
    setText(when, pointed === null || !sample ? "" : moment(sample.time));
    for (const figure of figures) {
      const value = sample && figure.of(sample);
      const [text, unit] = value === null || value === undefined ? ["–", ""] : unitOf(format(value));
      setText(figure.value, text);
      setText(figure.unit, unit);
    }
    cursor.setAttribute("d", pointed === null || !sample ? "" : `M${x(sample.time)} 0V100`);
  }

  const x = (time) => (((time - from) / span) * 1000).toFixed(1);
  const nearest = (time) => samples.reduce((best, sample) => (Math.abs(sample.time - time) < Math.abs(best.time - time) ? sample : best), samples[0]);

  function draw(all) {
    samples = all;
    if (all.length === 0) return;
    const now = all.at(-1).time;
    span = 1000 * Math.min(WINDOW.last, Math.max(WINDOW.first, (now - all[0].time) / 1000));
    from = now - span;
    const shown = all.filter((sample) => sample.time >= from - 5000);
    const top = roundUp(Math.max(...lines.flatMap((line) => shown.map((sample) => line.of(sample) ?? 0)), 0), least);
    setText(scale, format(top));
    lines.forEach((line, index) => {
      const parts = unbroken(shown, line.of).map((part) => part.map((sample) => `${x(sample.time)} ${(100 - (line.of(sample) / top) * 96).toFixed(2)}`));
      paths[index].setAttribute("d", parts.map((points) => `M${points.join("L")}`).join(""));
      if (index === 0) {
        area.setAttribute("d", parts.map((points) => `M${points[0].split(" ")[0]} 100L${points.join("L")}L${points.at(-1).split(" ")[0]} 100Z`).join(""));
      }
    });
    showValues();
  }

  plot.addEventListener("pointermove", (event) => {
    const box = picture.getBoundingClientRect();
    pointed = from + ((event.clientX - box.left) / box.width) * span;
    if (samples.length > 0) showValues();
  });
  plot.addEventListener("pointerleave", () => {
    pointed = null;
    showValues();
  });
  return { element, draw };
}

/** Shares of a whole as jars on a shelf, each as wide as its share. `shareBar` are {name, share, text, href}. */
export function shareBar(element, items) {
  fill(element, items.map((item) => {
    const jar = h("a", { class: "jar", href: item.href, title: `${item.name}: ${item.text}` },
      h("span", { class: "label" }, h("strong", {}, item.name), h("span", {}, item.text)));
    jar.style.flexGrow = Math.max(item.share, 0.02) * 1000;
    return jar;
  }));
}
