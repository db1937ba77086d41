// A grid of charts, one for each metric, with the controls that they share. The daemon reduces each curve to a few
// hundred points without hiding a spike, and a zoom asks it again for that range of steps. It also does the smoothing,
// which needs all points.

import { get, poll, url } from "./api.js";
import { Chart } from "./chart.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { numberParam, param, remember } from "./router.js";
import { checkbox, color, empty, note } from "./widgets.js";

/**
 * The curves of a run, of a task or of an item. A comparison sets `prefix`, `suffix` and `color`.
 * @typedef {{run: number, task?: string, item?: number, isLive: boolean, prefix?: string, suffix?: string, color?: string}} Source
 */
/** @typedef {{source: Source, series: Api.JsonSeries[], names: string[], redundant: string[], notes: string[]}} Result */

const REFRESH_MS = 10_000;
const MAX_CHARTS = 12;
const MAX_ITEMS = 64; // of one fan-out, which is one page of the API
const MAX_TASKS = 30;
const MAX_PAGES = 4;
const NO_METRICS = "No metrics have been reported. Read them from TensorBoard files or the log with the task's metrics field "
  + "(--tensorboard or --regex in ffd run), or call ffd.progress().";
/** @type {Map<string, string>} */
const USE_TITLES = new Map([
  ["gpu_percent", "GPU utilization (%)"], ["gpu_memory_gib", "GPU memory (GiB)"], ["cpus", "CPUs"], ["memory_gib", "RAM (GiB)"],
]);

/** Split a large run by task, so that a fan-out cannot crowd out the others. @param {Api.WorkflowPage} run @param {Api.TaskPage[]} tasks @returns {Source[]} */
export function sourcesOfRun(run, tasks) {
  const whole = { run: run.id, isLive: !format.hasEnded(run.state) };
  if (tasks.length > MAX_TASKS || format.sum(tasks.map((task) => task.item_count ?? 1)) <= MAX_ITEMS) return [whole];
  return tasks.map((task) => ({ ...whole, task: task.name }));
}

/** @param {AbortSignal} signal @param {() => Source[]} getSources @param {boolean} [isUse] Show the measured use instead of the metrics. */
export function curvesPanel(signal, getSources, isUse = false) {
  const [grid, notes] = [h("div", { class: "charts" }), h("div")];
  /** @type {Map<string, Chart>} */
  const charts = new Map();
  /** @type {Result[]} */
  let results = [];
  /** @type {Result[]} */
  let smoothed = [];
  const allNames = () => [...new Set(results.flatMap((result) => result.names))];
  const isCopy = (/** @type {string} */ name) => results.every((each) => each.redundant.includes(name) || !each.names.includes(name));
  function matchingNames() {
    const found = allNames().filter((name) => name.toLowerCase().includes(param("metric").toLowerCase()));
    const distinct = found.filter((name) => !isCopy(name));
    return distinct.length ? distinct : found;
  }
  const shownNames = () => matchingNames().slice(0, MAX_CHARTS);

  /** @param {[number, number] | undefined} range */
  function zoom(range) {
    remember({ from: range && Math.max(0, Math.floor(range[0])), to: range && Math.max(1, Math.ceil(range[1])) });
    draw();
    refresh();
  }

  function draw() {
    const names = shownNames();
    const [from, to] = [numberParam("from"), numberParam("to")];
    /** @type {[number, number] | undefined} */
    const range = from !== undefined && to !== undefined && from < to ? [from, to] : undefined;
    reset.disabled = !range;
    for (const [name, chart] of charts) if (!names.includes(name) && charts.delete(name)) chart.element.remove();
    const averages = new Map(linesOf(smoothed).map((line) => [line.key, line]));
    const lines = linesOf(results).map((line) => ({ ...line, smoothed: averages.get(line.key) }));
    for (const name of names) {
      const chart = charts.get(name) ?? new Chart((isUse && USE_TITLES.get(name)) || name, signal, zoom);
      if (!charts.has(name)) grid.append(chart.element);
      charts.set(name, chart);
      chart.show(lines.filter((line) => line.name === name), {
        range,
        isLog: Boolean(param("log")),
        fromZero: isUse,
        formatX: isUse ? (seconds) => format.duration(1000 * seconds) : undefined,
      });
    }
    const hiddenCount = matchingNames().length - names.length;
    controls.hidden = !allNames().length;
    patch(notes,
      !names.length && empty(allNames().length ? "No metric has such a name."
        : isUse ? "There are no measurements to plot." : NO_METRICS),
      hiddenCount > 0 && note(`${format.counted(hiddenCount, "more metric")} can be found by name.`),
      [...new Set([...results, ...smoothed].flatMap((result) => result.notes))].map((text) => note(text)));
  }

  const { errors, refresh } = poll(signal, async () => {
    const sources = getSources();
    const read = (/** @type {string[]} */ names, /** @type {number} */ points, smoothing = 0) =>
      Promise.all(sources.map((source) => readSource(source, { name: names, points, use: isUse, smoothing: smoothing || "", redundant: !smoothing }, signal)));
    if (!shownNames().length) results = await read([""], 8); // No metric has this name, so only the names come back.
    const names = shownNames();
    const isCrowded = sources.length > 8 || (sources.some((each) => each.task && each.item === undefined) && !sources[1]);
    const [points, smoothing] = [isCrowded ? 200 : 600, Math.min(0.99, numberParam("smoothing") ?? 0)];
    if (names.length) [results, smoothed] = await Promise.all([read(names, points), smoothing ? read(names, points, smoothing) : []]);
    draw();
    if (shownNames().some((name) => !names.includes(name))) return 0;
    return sources.some((source) => source.isLive) ? REFRESH_MS : 6 * REFRESH_MS;
  });
  const reset = h("button", { type: "button", onclick: () => zoom(undefined) }, "Reset zoom");
  const controls = curveControls(draw, refresh, reset);
  return h("div", {}, controls, errors, grid, notes);
}

/** @param {() => void} draw @param {() => void} refresh @param {HTMLElement} reset */
function curveControls(draw, refresh, reset) {
  const metric = h("input", { type: "search", name: "metric", value: param("metric"), placeholder: "any" });
  const smoothing = h("input", { type: "range", name: "smoothing", min: 0, max: 0.99, step: 0.01, value: numberParam("smoothing") ?? 0 });
  metric.onchange = () => {
    remember({ metric: metric.value });
    refresh();
  };
  smoothing.oninput = () => {
    remember({ smoothing: smoothing.valueAsNumber || "" });
    refresh();
  };
  const scale = checkbox("Log scale", Boolean(param("log")), (log) => {
    remember({ log });
    draw();
  }, { name: "log" });
  return h("div", { class: "filters", hidden: true },
    h("label", { class: "field" }, "Metric", metric), h("label", { class: "field" }, "Smoothing", smoothing), scale,
    h("div", { class: "buttons" }, h("span", { class: "muted wide" }, "Drag to zoom, or use ← → + − in a chart"), reset));
}

/** @param {Source} source @param {import("./router.js").Params} params @param {AbortSignal} signal @returns {Promise<Result>} */
async function readSource(source, params, signal) {
  /** @type {Result} */
  const result = { source, series: [], names: [], redundant: [], notes: [] };
  const selection = { task: source.task, item: source.item, from_step: numberParam("from"), to_step: numberParam("to") };
  let after = "";
  for (let count = 0; count < MAX_PAGES; count++) {
    /** @type {Api.JsonSeriesPage} */
    const page = await get(url`workflows/${source.run}/metrics`, { ...params, ...selection, after }, signal);
    result.series.push(...(page.series ?? []));
    result.names.push(...(page.names ?? []));
    result.redundant.push(...(page.redundant ?? []));
    result.notes.push(...(page.warnings ?? []));
    after = page.next ?? "";
    if (!after || new Set(result.series.map(labelOf)).size >= MAX_ITEMS) break;
  }
  if (after) result.notes.push(`Only the first items of ${source.task ?? "the run"} are plotted. To plot others, select them under Items and compare them.`);
  return result;
}

/** Name a compared run or trial, all of whose curves have one color. @param {Source} source */
function groupOf({ prefix, task, item, suffix }) {
  return `${prefix}${item === undefined ? "" : `/${task}[${item}]`} ${suffix}`.trim();
}

/** @param {Api.JsonSeries} series */
function labelOf({ task, item }) {
  return item < 0 ? task : `${task}[${item}]`;
}

/**
 * Label the series, and give each item the same color in every chart. A sub-workflow repeats its tasks' series.
 * @param {Result[]} results
 */
function linesOf(results) {
  /** @type {Map<string, number>} */
  const numbers = new Map();
  const lines = results.flatMap(({ source, series }) => series.map((each) => {
    const label = [source.prefix, labelOf(each)].filter(Boolean).join("/");
    if (!numbers.has(label)) numbers.set(label, numbers.size);
    return {
      key: `${source.color}/${source.run}/${labelOf(each)}/${each.name}`,
      name: each.name,
      label: [label, format.pairs(each.variables), source.suffix].filter(Boolean).join(" "),
      group: source.color && groupOf(source),
      color: source.color ?? color(numbers.get(label) ?? 0),
      xs: each.steps.map(Number),
      ys: each.values.map((value) => (value === "inf" ? Infinity : value === "-inf" ? -Infinity : Number(value))),
      gaps: each.gaps,
      totalCount: each.point_count,
    };
  }));
  return [...new Map(lines.map((line) => [line.key, line])).values()];
}
