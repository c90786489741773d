// Plots of throughput, latency and sync time, with a cursor that they share.

/** @import { Point, Report } from "./api.js" */
/** @import { Figure } from "./format.js" */
/** @typedef {[name: string, valueOf: (point: Point) => Figure]} Series */
import { byId, fill, html, svg } from "./dom.js";
import { clock, duration, rate } from "./format.js";

/** The margins for the labels of the axes. */
const [LEFT, TOP, BOTTOM] = [60, 8, 20];
const MIN_SPAN_MS = 30_000;
const COLOURS = 5;

/** @type {Point[]} */
let points = [];
/** @type {number[]} */
let nodes = [];
/** The time whose values the legends show, if it isn't the present. @type {number | undefined} */
let cursorMs;

/** @param {Report} report @param {Point[]} latest */
export function showPlots(report, latest) {
  nodes = report.status.nodes.flatMap((node) => node.id ?? []);
  points = latest;
  draw();
}

function draw() {
  plot("throughput", rate, 10, [
    ["writes", (point) => point.writes_per_second],
    ["reads", (point) => point.reads_per_second],
    ["commits", (point) => point.commits_per_second],
  ]);
  plot("latency", duration, 1e-3, [
    ["writes", (point) => point.write_seconds],
    ["reads", (point) => point.read_seconds],
  ]);
  /** @type {Series[]} */
  const syncs = nodes.map((id) => [`node ${id}`, (point) => point.sync_p99_seconds[id]]);
  plot("sync", duration, 1e-3, syncs);
}

/** The element around a plot, which takes the focus. @param {string} id */
function slider(id) {
  return /** @type {HTMLElement} */ (byId(id).parentElement);
}

function span() {
  const end = points[points.length - 1].time_ms;
  return { begin: Math.min(points[0].time_ms, end - MIN_SPAN_MS), end };
}

/** The index of the point at the cursor. */
function selected() {
  const at = points.findIndex((point) => point.time_ms >= (cursorMs ?? Infinity));
  return at < 0 ? points.length - 1 : at;
}

/** A round number that is at least `value`, and whose half is round, too. @param {number} value */
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 3, 4, 6, 8].find((factor) => factor * power >= value) ?? 10);
}

/**
 * @param {string} id @param {(value: Figure) => string} format
 * @param {number} minTop @param {Series[]} all
 */
function plot(id, format, minTop, all) {
  const { width, height } = byId(id).getBoundingClientRect();
  const { begin, end } = span();
  const values = all.flatMap(([, valueAt]) => points.map((point) => valueAt(point) ?? 0));
  const top = roundUp(Math.max(minTop, ...values));
  /** @param {number} ms */
  const x = (ms) => (LEFT + ((ms - begin) / (end - begin)) * (width - LEFT - 2)).toFixed(1);
  /** @param {number} value */
  const y = (value) => (TOP + (1 - value / top) * (height - TOP - BOTTOM)).toFixed(1);
  const grid = [0, top / 2, top].flatMap((value) => [
    svg("path", { class: "grid", d: `M${LEFT} ${y(value)}H${width}` }),
    svg("text", { x: LEFT - 6, y: y(value), dy: 4, "text-anchor": "end" }, format(value)),
  ]);
  const lines = all.map(([, valueAt], number) => {
    // An unknown value leaves a gap, and a single one between gaps is a dot.
    const parts = points.map((point, at) => {
      const value = valueAt(point);
      if (value == null) return "";
      const continues = at > 0 && valueAt(points[at - 1]) != null;
      return `${continues ? "L" : "M"}${x(point.time_ms)} ${y(value)}h0`;
    });
    return svg("path", { class: `line series-${number % COLOURS}`, d: parts.join("") });
  });
  const point = points[selected()];
  const hasCursor = cursorMs !== undefined;
  fill(
    id,
    ...grid,
    ...lines.reverse(),
    hasCursor && svg("path", { class: "cursor", d: `M${x(point.time_ms)} ${TOP}V${y(0)}` }),
    svg("text", { x: LEFT, y: height - 4 }, clock(begin)),
    svg("text", { x: width, y: height - 4, "text-anchor": "end" }, clock(end)),
  );
  const legend = all.map(([name, valueAt], number) => {
    const value = html("strong", {}, format(valueAt(point)));
    return html("li", { class: `series-${number % COLOURS}` }, `${name} `, value);
  });
  const texts = [clock(point.time_ms), ...legend.map((it) => it.textContent)];
  slider(id).ariaValueText = texts.join(", ");
  fill(`${id}-legend`, ...legend, hasCursor && html("li", { class: "at" }, clock(point.time_ms)));
}

/** @param {number | undefined} ms */
function moveCursor(ms) {
  cursorMs = ms;
  if (points.length) draw();
}

for (const element of ["throughput", "latency", "sync"].map(slider)) {
  element.addEventListener("pointermove", (event) => {
    if (!points.length) return;
    const [{ left, width }, { begin, end }] = [element.getBoundingClientRect(), span()];
    moveCursor(begin + ((event.clientX - left - LEFT) / (width - LEFT)) * (end - begin));
  });
  element.addEventListener("keydown", (event) => {
    const step = { ArrowLeft: -1, ArrowRight: 1, PageUp: -20, PageDown: 20 }[event.key];
    if (!step || event.altKey) return;
    event.preventDefault();
    moveCursor(points[Math.max(0, selected() + step)]?.time_ms);
  });
  element.addEventListener("pointerleave", () => moveCursor(undefined));
  element.addEventListener("blur", () => moveCursor(undefined));
}
