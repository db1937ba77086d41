// A line chart in SVG, with a cursor that the pointer or the arrow keys move, and a zoom by dragging or with + and -.

import { h, patch, svg } from "./dom.js";
import * as format from "./format.js";
import { swatch } from "./widgets.js";

/**
 * `gaps` are the indexes of the points before which the line is broken. `totalCount` counts the points before downsampling.
 * The lines of a `group` share one entry of the legend.
 * @typedef {{xs: number[], ys: number[], gaps?: number[]}} Points
 * @typedef {Points & {label: string, group?: string, color: string, totalCount?: number, smoothed?: Points}} Line
 */
/** @typedef {{range?: [number, number], isLog?: boolean, fromZero?: boolean, formatX?: (x: number) => string}} Options */

const [HEIGHT, MIN_LEFT, RIGHT, TOP, BOTTOM] = [260, 56, 18, 12, 26];
const DIGIT_WIDTH = 7.5;
const MAX_LEGEND_ENTRIES = 10;
const CURSOR_STOPS = 50;

/** Return about `count` round numbers from `low` to `high`. @param {number} low @param {number} high @param {number} count */
export function ticks(low, high, count) {
  const rough = (high - low) / count;
  const unit = 10 ** Math.floor(Math.log10(rough));
  const step = unit * ([1, 2, 5].find((factor) => factor * unit >= 0.8 * rough) ?? 10);
  const first = Math.ceil(low / step);
  const length = Math.min(3 * count, Math.floor(high / step) - first + 1) || 0;
  return Array.from({ length }, (_, index) => Number(((first + index) * step).toPrecision(14)));
}

/** Return the ticks of a log axis whose ends are the powers of ten `low` and `high`. @param {number} low @param {number} high */
function logTicks(low, high) {
  if (high - low < 0.8) return ticks(10 ** low, 10 ** high, 5);
  if (high - low > 2.5) return ticks(low, high, 5).filter(Number.isInteger).map((power) => Number(`1e${power}`));
  const candidates = [0, 1, 2, 3].flatMap((index) => [1, 2, 5].map((factor) => Number(`${factor}e${Math.floor(low) + index}`)));
  return candidates.filter((value) => value >= 10 ** low && value <= 10 ** high);
}

/** Format a tick briefly but exactly, e.g. `250k`. @param {number} value */
export function tickText(value) {
  const [divisor, suffix] = Math.abs(value) >= 1e6 ? [1e6, "M"] : [1e3, "k"];
  const isRound = Math.abs(value) >= 1e3 && Math.abs(value) < 1e9 && value % (divisor / 100) === 0;
  return isRound ? `${value / divisor}${suffix}` : Math.abs(value) >= 1e9 ? value.toExponential() : format.rounded(value, 14);
}

/** Return the ends of an axis that has room for all values. @param {number[]} values @returns {[number, number]} */
function extent(values) {
  let [low, high] = [Infinity, -Infinity];
  for (const value of values) if (Number.isFinite(value)) [low, high] = [Math.min(low, value), Math.max(high, value)];
  if (low > high) return [0, 1];
  const margin = low < high ? 0 : Math.abs(low) / 10 || 1;
  return [low && low - margin, high + margin];
}

export class Chart {
  /** @type {Line[]} */
  #lines = [];
  /** @type {Options} */
  #options = {};
  /** @type {[number, number]} */
  #range = [0, 1];
  #width = 0;
  #left = MIN_LEFT; // the room for the labels of the y axis
  /** The cursor and the start of a drag, as fractions of the x axis. @type {number | undefined} */
  #cursor;
  /** @type {number | undefined} */
  #dragStart;
  #picture = svg("svg", { height: HEIGHT, "aria-hidden": "true" });
  #overlay = h("div", { "aria-live": "polite" });
  #legend = h("div", { class: "legend" });

  /** @param {string} title @param {AbortSignal} signal @param {(range: [number, number] | undefined) => void} [onZoom] */
  constructor(title, signal, onZoom) {
    this.onZoom = onZoom;
    const plot = h("div", { class: "plot", tabindex: 0, role: "group", "aria-label": `Chart of ${title}` }, this.#picture, this.#overlay);
    this.element = h("figure", { class: "card chart" }, h("figcaption", {}, title), plot, this.#legend);
    this.#listen(plot);
    const observer = new ResizeObserver(() => {
      this.#width = plot.clientWidth;
      this.#draw();
    });
    observer.observe(plot);
    signal.addEventListener("abort", () => observer.disconnect());
  }

  /** @param {Line[]} lines @param {Options} options */
  show(lines, options) {
    this.#lines = lines;
    this.#options = options;
    this.#range = options.range ?? extent(lines.flatMap((line) => line.xs));
    this.#draw();
  }

  /** @param {number} fraction */
  #xAt(fraction) {
    return this.#range[0] + fraction * (this.#range[1] - this.#range[0]);
  }

  /** @param {number} fraction */
  #pixelAt(fraction) {
    return this.#left + fraction * (this.#width - this.#left - RIGHT);
  }

  /** @param {HTMLElement} plot */
  #listen(plot) {
    /** @param {PointerEvent} event */
    const fractionOf = (event) =>
      Math.max(0, Math.min(1, (event.clientX - plot.getBoundingClientRect().left - this.#left) / (this.#width - this.#left - RIGHT)));
    plot.onpointermove = (event) => this.#moveCursor(fractionOf(event));
    plot.onpointerleave = plot.onpointercancel = plot.onblur = () => this.#moveCursor((this.#dragStart = undefined));
    plot.ondblclick = () => this.onZoom?.(undefined);
    plot.onpointerdown = (event) => {
      if (event.button || !this.onZoom) return;
      this.#dragStart = fractionOf(event);
      plot.setPointerCapture(event.pointerId);
    };
    plot.onpointerup = (event) => {
      const [from, to] = [this.#dragStart ?? fractionOf(event), fractionOf(event)].sort((a, b) => a - b);
      this.#moveCursor((this.#dragStart = undefined));
      if (to - from > 0.01) this.onZoom?.([this.#xAt(from), this.#xAt(to)]);
    };
    plot.onkeydown = (event) => {
      const at = this.#cursor ?? 0.5;
      const zoomBy = (/** @type {number} */ factor) => this.onZoom?.([this.#xAt(at - at * factor), this.#xAt(at + (1 - at) * factor)]);
      /** @type {Record<string, () => void>} */
      const actions = {
        ArrowLeft: () => this.#moveCursor(Math.max(0, at - 1 / CURSOR_STOPS)),
        ArrowRight: () => this.#moveCursor(Math.min(1, at + 1 / CURSOR_STOPS)),
        "+": () => zoomBy(0.5),
        "=": () => zoomBy(0.5),
        "-": () => zoomBy(2),
        Escape: () => this.onZoom?.(undefined),
      };
      if (event.ctrlKey || event.metaKey || event.altKey || !(event.key in actions)) return;
      event.preventDefault();
      actions[event.key]();
    };
  }

  #draw() {
    if (!this.#width) return;
    const { isLog, fromZero, formatX = tickText } = this.#options;
    const [lines, [from, to]] = [this.#lines, this.#range];
    const scale = isLog ? Math.log10 : Number;
    const visible = lines.flatMap((line) => line.ys.filter((_, index) => line.xs[index] >= from && line.xs[index] <= to));
    const averages = lines.flatMap((line) => line.smoothed?.ys ?? []); // In a zoom, they can lag behind all visible values.
    const [least, most] = extent([...[...visible, ...averages].map((value) => scale(value)), fromZero && !isLog ? 0 : NaN]);
    const [low, high] = [fromZero && !least ? 0 : least - (most - least) / 25, most + (most - least) / 25];
    const x = (/** @type {number} */ value) => this.#pixelAt((value - from) / (to - from));
    const y = (/** @type {number} */ value) => TOP + ((high - scale(value)) / (high - low)) * (HEIGHT - TOP - BOTTOM);
    const yTicks = isLog ? logTicks(low, high) : ticks(low, high, 5);
    this.#left = Math.max(MIN_LEFT, ...yTicks.map((value) => 12 + DIGIT_WIDTH * tickText(value).length));
    const yAxis = yTicks.map((value) => [
      svg("line", { x1: this.#left, x2: this.#width - RIGHT, y1: y(value), y2: y(value) }),
      svg("text", { x: this.#left - 8, y: y(value) + 4, "text-anchor": "end" }, tickText(value)),
    ]);
    const xAxis = ticks(from, to, Math.max(2, this.#width / 110)).filter(Number.isInteger).map((value) =>
      svg("text", { x: x(value), y: HEIGHT - 6, "text-anchor": "middle" }, formatX(value)));
    const curves = lines.map((line) => svg("g", { style: `color: ${line.color}` },
      line.smoothed && svg("path", { class: "raw", d: pathOf(line, x, y) }),
      svg("path", { d: pathOf(line.smoothed ?? line, x, y) }),
      svg("path", { d: nonFiniteStarts(line).map((at) => `M${x(at) - 3} 3l6 6m0-6l-6 6`).join("") })));
    const box = { x: this.#left - 4, width: Math.max(0, this.#width - this.#left - RIGHT + 8), height: HEIGHT - BOTTOM };
    patch(this.#picture, yAxis, xAxis, svg("svg", { ...box, viewBox: `${box.x} 0 ${box.width} ${box.height}` }, curves));
    this.#drawLegend(visible);
    this.element.dataset.points = String(visible.length);
  }

  /** @param {number[]} visible */
  #drawLegend(visible) {
    const lines = this.#lines;
    const [drawn, total] = [format.sum(lines.map((line) => line.xs.length)), format.sum(lines.map((line) => line.totalCount ?? 0))];
    const entries = [...new Map(lines.map((line) => [line.group ? line.color + line.group : line, line])).values()].map(({ color, label, group }) => {
      const count = group ? lines.filter((line) => line.color === color && line.group === group).length : 1;
      return { color, label: count > 1 ? `${group} (${count} curves)` : label };
    });
    const shown = lines[0]?.group ? entries : entries.slice(0, MAX_LEGEND_ENTRIES);
    const remarks = [
      entries.length > shown.length && `and ${entries.length - shown.length} more`,
      total > drawn && `${format.number(drawn)} of ${format.number(total)} points`,
      !visible.every(Number.isFinite) && "× marks the start of NaN or infinite values",
      this.#options.isLog && visible.some((value) => value <= 0) && "values up to 0 are not drawn",
    ];
    patch(this.#legend,
      shown.map(({ color, label }) => h("span", { title: label }, swatch(color), label)),
      h("span", { class: "muted" }, remarks.filter(Boolean).join(" · ")));
  }

  /** Show the reported values that are nearest to the cursor, highest first. @param {number | undefined} fraction */
  #moveCursor(fraction) {
    this.#cursor = fraction;
    if (fraction === undefined) return patch(this.#overlay);
    const [at, slack] = [this.#xAt(fraction), (this.#range[1] - this.#range[0]) / CURSOR_STOPS];
    const { formatX = (step) => `step ${format.number(step)}` } = this.#options;
    const points = this.#lines
      .filter(({ xs }) => xs.some((x) => x <= at + slack) && xs.some((x) => x >= at - slack))
      .map((line) => {
        const index = line.xs.reduce((best, x, each) => (Math.abs(x - at) < Math.abs(line.xs[best] - at) ? each : best), 0);
        return { line, x: line.xs[index], y: line.ys[index] };
      })
      .sort((a, b) => b.y - a.y);
    const [start, end] = [this.#pixelAt(this.#dragStart ?? fraction), this.#pixelAt(fraction)];
    const side = fraction > 0.5 ? `right: ${this.#width - end + 10}px` : `left: ${end + 10}px`;
    const half = MAX_LEGEND_ENTRIES / 2;
    const rows = points.map(({ line, x, y }, index) => (index < half || index >= points.length - half
      ? h("div", {}, swatch(line.color), h("b", {}, format.rounded(y)), ` ${formatX(x)} · ${line.label}`)
      : index === half && h("div", { class: "muted" }, `${points.length - 2 * half} more`)));
    patch(this.#overlay,
      h("div", { class: "cursor", style: `left: ${Math.min(start, end)}px; width: ${Math.abs(end - start)}px` }),
      rows.length > 0 && h("div", { class: "tooltip", style: side }, rows));
  }
}

/** Return where a line becomes NaN or infinite. @param {Line} line */
function nonFiniteStarts({ xs, ys }) {
  return xs.filter((_, index) => !Number.isFinite(ys[index]) && Number.isFinite(ys[index - 1] ?? 0));
}

/**
 * Return the SVG path of a line. It is broken at gaps and at values that the axis cannot show, and a lone point is a dot.
 * @param {Points} points @param {(x: number) => number} x @param {(y: number) => number} y
 */
function pathOf({ xs, ys: values, gaps }, x, y) {
  const breaks = new Set(gaps);
  return values.map((value, index) => {
    if (!Number.isFinite(y(value))) return "";
    const point = `${x(xs[index]).toFixed(1)} ${y(value).toFixed(1)}`;
    const continues = !breaks.has(index) && Number.isFinite(y(values[index - 1]));
    const isContinued = !breaks.has(index + 1) && Number.isFinite(y(values[index + 1]));
    return continues ? `L${point}` : `M${point}${isContinued ? "" : "m-1.5 0a1.5 1.5 0 1 0 0-.1"}`;
  }).join("");
}
