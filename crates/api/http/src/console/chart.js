// Time series charts, drawn by uPlot (vendor/), which page.html loads as a global. The thick baseline is zero.

import { h, setText, fill } from "./dom.js";
import { moment, size, unitOf } from "./format.js";

/** Seconds that a chart shows at first, and at most. */
const WINDOW = { first: 60, last: 600 };
/** Milliseconds without a sample that leave a gap in the line. */
const GAP = 30000;
/** Seconds between two labels of the time axis. */
const TICKS = [10, 15, 30, 60, 120, 300, 600];
/** Pixels between the pointer and the tooltip. */
const TOOLTIP_GAP = 10;
const FONT = "12px Text, system-ui, sans-serif";

/** The next of 1, 2, 5, 10, 20 … above a value, so that the scale changes seldom. After 500 comes `thousand`. */
function roundUp(value, base, thousand) {
  for (let step = base; ; step *= thousand) {
    for (const factor of [1, 2, 5, 10, 20, 50, 100, 200, 500]) if (value <= step * factor) return step * factor;
  }
}

/** The columns that uPlot takes: times in seconds, and the values of each line. A row of nulls interrupts the lines. */
function columnsOf(samples, lines) {
  const rows = samples.flatMap((sample, index) => (index > 0 && sample.time - samples[index - 1].time >= GAP ? [{ time: sample.time - 1 }, sample] : [sample]));
  return [rows.map((row) => row.time / 1000), ...lines.map((line) => rows.map((row) => line.of(row) ?? null))];
}

/** A function that returns a colour of style.css in the current theme. A canvas does not resolve `light-dark()`. */
function colorOf(name, within) {
  const probe = h("span", { hidden: true });
  probe.style.color = `var(--${name})`;
  within.append(probe);
  return () => getComputedStyle(probe).color;
}

function timeLabels(_plot, ticks, _axis, _space, step) {
  return ticks.map((seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB", { timeStyle: step < 60 ? "medium" : "short" }));
}

/** The options of uPlot for a chart in the element `frame`. */
function optionsOf({ lines, format, least = 1 }, frame, onCursor) {
  const [soft, rule, shelf, pale] = ["soft", "line", "shelf", "green-pale"].map((name) => colorOf(name, frame));
  const axis = { font: FONT, stroke: soft };
  return {
    legend: { show: false },
    drawOrder: ["series", "axes"],
    padding: [8, 0, 0, 0],
    cursor: { y: false, drag: { x: false, y: false } },
    hooks: { setCursor: [onCursor] },
    scales: {
      x: { range: (_, first, last) => [last - Math.min(WINDOW.last, Math.max(WINDOW.first, last - first)), last] },
      y: { range: (_, _least, most) => [0, roundUp(most ?? 0, least, format === size ? 1024 : 1000)] },
    },
    axes: [
      { ...axis, size: 26, gap: 3, space: 70, incrs: TICKS, values: timeLabels, grid: { show: false }, ticks: { stroke: shelf, width: 1, size: 6 }, border: { show: true, stroke: shelf, width: 2 },
        // A label at the right edge would be cut off.
        filter: (plot, ticks) => ticks.filter((tick) => plot.valToPos(tick, "x") < plot.bbox.width / devicePixelRatio - 24) },
      { ...axis, size: 64, splits: (_, _index, _least, most) => [0, most / 2, most], values: (_, ticks) => ticks.map((tick) => (tick === 0 ? "0" : format(tick))), grid: { stroke: rule, width: 1 }, ticks: { show: false } },
    ],
    series: [{}, ...lines.map((line, index) => ({ stroke: colorOf(index === 0 ? "green" : "honey", frame), fill: index === 0 ? pale : undefined, width: 2, points: { show: false } }))],
  };
}

/**
 * A chart of one or two `lines`, such as {name: "p99", of: (sample) => number}. `format` writes a value; `least` is the
 * smallest scale, so that noise near zero stays small. `signal` releases it.
 */
export function chart(description, signal) {
  const { title, lines, format } = description;
  const keyOf = (line, index) => line.name && h("span", { class: index === 0 ? "key" : "key second" }, line.name);
  const textOf = (value) => (value === null || value === undefined ? "–" : format(value));
  const figures = lines.map(() => [h("strong", {}, "–"), h("span", { class: "unit" })]);
  const tooltip = h("div", { class: "tooltip", hidden: true });
  const frame = h("div", { class: "plot", "aria-hidden": "true" });
  const element = h("section", { class: "chart", "aria-label": title }, h("h2", {}, title),
    h("div", { class: "figures" }, lines.map((line, index) => h("span", { class: "figure" }, figures[index], keyOf(line, index)))), frame);
  let columns = null;
  let plot = null;

  function showTooltip({ cursor, data, over }) {
    tooltip.hidden = cursor.left < 0 || typeof cursor.idx !== "number";
    if (tooltip.hidden) return;
    fill(tooltip, h("time", {}, moment(data[0][cursor.idx] * 1000)),
      lines.map((line, index) => h("div", {}, h("strong", {}, textOf(data[index + 1][cursor.idx])), " ", keyOf(line, index))));
    // The tooltip is on the side of the pointer that has more room, and inside the frame.
    const left = cursor.left > over.clientWidth / 2 ? cursor.left - tooltip.offsetWidth - TOOLTIP_GAP : cursor.left + TOOLTIP_GAP;
    tooltip.style.left = `${Math.max(-over.offsetLeft, Math.min(left, over.clientWidth - tooltip.offsetWidth))}px`;
  }

  /** Creates or resizes the plot. It needs samples, and a frame that is on the page. */
  function layOut() {
    const box = { width: frame.clientWidth, height: frame.clientHeight };
    if (columns === null || box.width === 0 || signal.aborted) return;
    if (plot) {
      plot.setSize(box);
      return;
    }
    plot = new globalThis.uPlot({ ...box, ...optionsOf(description, frame, showTooltip) }, columns, frame);
    plot.over.append(tooltip);
  }

  function draw(samples) {
    if (samples.length === 0 || signal.aborted) return;
    lines.forEach((line, index) => unitOf(textOf(line.of(samples.at(-1)))).forEach((text, part) => setText(figures[index][part], text)));
    columns = columnsOf(samples, lines);
    if (plot) plot.setData(columns);
    else layOut();
  }

  const observer = new ResizeObserver(layOut);
  observer.observe(frame);
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => plot?.redraw(), { signal });
  signal.addEventListener("abort", () => {
    observer.disconnect();
    const picture = plot?.root;
    plot?.destroy();
    // The page stays visible until the next one has loaded.
    if (picture) frame.append(picture);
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
