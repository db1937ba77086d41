// Draw the tasks of a run from left to right. A fan-out is one box, however many items it has, and so are many tasks
// with the same dependencies.
//
//     prepare ──▶ train ×8 ──▶ report        Each box is one column after the last box that it needs. An edge that
//        └──────────·───────────┘            skips a column gets a thin slot there, so that it passes no box.

import { h, svg } from "./dom.js";
import * as format from "./format.js";
import { href, hrefWith, param } from "./router.js";
import { card, countsBar, empty, link, stateIcon, tone } from "./widgets.js";

/** @typedef {{tasks: Api.TaskPage[], inputs: Box[], column: number, y: number}} Box A slot of an edge has no tasks. */

const [WIDTH, HEIGHT, SLOT_HEIGHT, GAP_X, GAP_Y] = [184, 62, 4, 56, 16];
const MAX_SIBLINGS = 6;
const MAX_BOXES = 1_500;
const STATE_PRECEDENCE = ["failed", "unapproved", "running", "launching", "ready", "waiting"];

/** @param {Api.WorkflowPage} run @param {Api.TaskPage[]} tasks */
export function graph(run, tasks) {
  const isExpanded = Boolean(param("expand"));
  const columns = arrange(tasks, isExpanded);
  const boxes = columns.flat();
  const toggle = isExpanded ? link(hrefWith({ expand: "" }), "Collapse similar tasks")
    : boxes.some((box) => box.tasks.length > 1) && link(hrefWith({ expand: true }), "Show every task");
  if (boxes.length > MAX_BOXES) return card(["Graph", toggle], empty("This graph is too large to draw."));
  const height = place(columns);
  const width = columns.length * (WIDTH + GAP_X) - GAP_X;
  const edges = boxes.flatMap((box) => box.inputs.map((input) => edge(input, box)));
  return card(["Graph", toggle], h("div", { class: "graph" },
    h("div", { style: `width: ${width}px; height: ${height}px` },
      svg("svg", { width, height, "aria-hidden": "true" }, svg("path", { d: edges.join("") })),
      boxes.map((box) => box.tasks.length > 0 && node(run, box)))));
}

/** Sort the tasks into columns of boxes. @param {Api.TaskPage[]} tasks @param {boolean} isExpanded */
function arrange(tasks, isExpanded) {
  /** @type {Map<string, Box>} */
  const boxOf = new Map();
  /** @type {Box[][]} */
  const columns = [];
  /** The slot in each column that carries the edges from a box. @type {Map<Box, Box[]>} */
  const slots = new Map();
  /** @param {Box} source @param {number} column */
  const reach = (source, column) => {
    const chain = slots.get(source) ?? [source];
    slots.set(source, chain);
    for (let next = source.column + chain.length; next <= column && columns[next].length <= MAX_BOXES; next++) {
      chain.push({ tasks: [], inputs: chain.slice(-1), column: next, y: 0 });
      columns[next].push(chain[chain.length - 1]);
    }
    return chain[column - source.column] ?? source;
  };
  for (const [column, layer] of layers(tasks).entries()) {
    columns.push([]);
    /** @param {Api.TaskPage} task */
    const sourcesOf = (task) => [...new Set((task.needs ?? []).flatMap((name) => boxOf.get(name) ?? []))];
    /** @type {Map<string, Api.TaskPage[]>} */
    const siblings = new Map();
    for (const task of layer) {
      const key = sourcesOf(task).map((box) => box.tasks[0].name).sort().join();
      if (!siblings.get(key)?.push(task)) siblings.set(key, [task]);
    }
    for (const group of siblings.values()) {
      for (const members of isExpanded || group.length <= MAX_SIBLINGS ? group.map((task) => [task]) : [group]) {
        const box = { tasks: members, inputs: sourcesOf(members[0]).map((source) => reach(source, column - 1)), column, y: 0 };
        columns[column].push(box);
        for (const task of members) boxOf.set(task.name, box);
      }
    }
  }
  return columns;
}

/** Group the tasks by their depth in the graph. Cleanup (`finally`) tasks come last. @param {Api.TaskPage[]} tasks */
function layers(tasks) {
  return [tasks.filter((task) => !task.finally_), tasks.filter((task) => task.finally_)].flatMap((part) => {
    const entries = new Map(part.map((task) => [task.name, { task, unmet: 0, next: /** @type {string[]} */ ([]) }]));
    for (const entry of entries.values()) {
      for (const need of entry.task.needs ?? []) entry.unmet += entries.get(need)?.next.push(entry.task.name) ? 1 : 0;
    }
    const result = [];
    let layer = [...entries.values()].filter((entry) => !entry.unmet);
    while (layer.length) {
      result.push(layer.map((entry) => entry.task));
      layer = layer.flatMap((entry) => entry.next).flatMap((name) => entries.get(name) ?? []).filter((entry) => !--entry.unmet);
    }
    return result;
  });
}

/** Center each column, in the order of its boxes' inputs, and return the total height. @param {Box[][]} columns */
function place(columns) {
  /** @param {Box} box */
  const room = (box) => (box.tasks.length ? HEIGHT : SLOT_HEIGHT) + GAP_Y;
  /** @param {Box} box */
  const pull = (box) => format.sum(box.inputs.map((input) => input.y)) / (box.inputs.length || 1);
  const height = Math.max(HEIGHT, ...columns.map((column) => format.sum(column.map(room))));
  for (const column of columns) {
    let top = (height - format.sum(column.map(room))) / 2;
    for (const box of column.sort((a, b) => pull(a) - pull(b))) {
      box.y = top + room(box) / 2;
      top += room(box);
    }
  }
  return height;
}

/** @param {Box} from @param {Box} to */
function edge(from, to) {
  const [start, end] = [from.column * (WIDTH + GAP_X) + WIDTH, to.column * (WIDTH + GAP_X)];
  const middle = (start + end) / 2;
  return `M${start} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${end} ${to.y}${to.tasks.length ? "m-7-4l6 4l-6 4" : `h${WIDTH}`}`;
}

/** @param {Api.WorkflowPage} run @param {Box} box */
function node(run, { tasks, column, y }) {
  const [task] = tasks;
  const isGroup = tasks.length > 1;
  /** @type {Record<string, number>} */
  const counts = isGroup ? {} : format.itemCounts(task);
  if (isGroup) for (const { state } of tasks) counts[state] = (counts[state] ?? 0) + 1;
  const state = (isGroup && STATE_PRECEDENCE.find((each) => counts[each])) || task.state;
  const isStack = isGroup || task.fanout;
  const amount = isGroup ? `+${tasks.length - 1}` : format.fanout(task) || (task.replicas && `${task.replicas} ranks`) || "";
  const detail = [format.stateLabel(state), !isGroup && format.took(task), task.finally_ && "finally"];
  return h("a", {
    class: `node ${tone(state)}${isStack ? " stack" : ""}`,
    "data-key": task.name,
    href: isGroup ? hrefWith({ expand: true }) : href(["runs", run.id, "tasks", task.name]),
    title: format.some(tasks.map((each) => each.name), 10),
    style: `left: ${column * (WIDTH + GAP_X)}px; top: ${y - HEIGHT / 2}px; width: ${WIDTH}px; height: ${HEIGHT}px`,
  },
  h("span", { class: "name" }, stateIcon(state), h("b", {}, task.name), h("small", {}, amount)),
  h("small", {}, detail.filter(Boolean).join(" · ")),
  isStack && countsBar(counts));
}
