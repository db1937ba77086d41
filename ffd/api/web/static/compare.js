// Compare runs, or trials (items of a fan-out), side by side: `#/compare?run=12&run=13/try[4]`.

import { get, poll, url } from "./api.js";
import { curvesPanel, sourcesOfRun } from "./curves.js";
import { diffPanel } from "./diff.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { href, param, query, refHref, remember } from "./router.js";
import { readTasks } from "./run-data.js";
import { badge, card, checkbox, color, empty, incompleteCell, link, note, ready, swatch, table, valueCell } from "./widgets.js";

/**
 * @typedef {object} Subject
 * @property {string} ref
 * @property {string} label
 * @property {string} [description]
 * @property {string} [command]
 * @property {string} state
 * @property {string} took
 * @property {Map<string, unknown>} values The params and outputs, and a trial's variables.
 * @property {Map<string, string>} marks For some of the values, `INCOMPLETE` or a text such as `(mean)`.
 * @property {import("./curves.js").Source[]} sources
 */

export const MAX_COMPARED = 20;
const REFRESH_MS = 15_000;
const INCOMPLETE = "incomplete";
const LEGEND_CHARS = 40;
const OPTION_OR_WORD = /-\S+ [^-#\s]\S*|\S+/g;
const TRIAL = /^(.+)\/(.+)\[(\d+)\]$/;

/** The runs or trials that are ticked in a table. They are kept in the URL. */
export class Selection {
  /** @param {() => void} onChange @param {number} [maxCount] How many rows can be ticked. */
  constructor(onChange, maxCount = MAX_COMPARED) {
    this.onChange = onChange;
    this.maxCount = maxCount;
  }

  get refs() {
    return [...new Set(query().getAll("run"))];
  }

  /** @param {string[]} refs */
  set(refs) {
    remember({ run: refs });
    this.onChange();
  }

  /** Make the box that selects exactly the rows in view, or none. @param {string[]} shown */
  allBox(shown) {
    const { refs } = this;
    const isChecked = shown.every((ref) => refs.includes(ref));
    return checkbox("", isChecked, (checked) => this.set(checked ? shown : []), { "aria-label": "Select all rows of this page" });
  }

  /** @param {string} ref @param {string} label */
  box(ref, label) {
    const { refs } = this;
    const change = (/** @type {boolean} */ checked) => this.set(checked ? [...refs, ref] : refs.filter((each) => each !== ref));
    const disabled = refs.length >= this.maxCount && !refs.includes(ref);
    return checkbox("", refs.includes(ref), change, { "aria-label": `Select ${label}`, disabled });
  }

  button() {
    const run = this.refs;
    const onclick = () => location.assign(href(["compare"], { run }));
    const title = `Select up to ${MAX_COMPARED} rows to compare`;
    return h("button", { type: "button", class: "primary", disabled: !run.length || run.length > MAX_COMPARED, title, onclick },
      run.length ? `Compare ${run.length}` : "Compare");
  }
}

/** @param {AbortSignal} signal */
export function compareView(signal) {
  const refs = [...new Set(query().getAll("run"))];
  if (!refs.length) return empty("Select the runs to compare in the ", link("#/runs", "list of runs"), ".");
  const [summary, curves] = [h("div"), h("div")];
  const diff = refs.length === 2 && !refs.some((ref) => TRIAL.test(ref)) && diffPanel(signal, refs[0], refs[1]);
  /** @type {Subject[]} */
  let subjects = [];

  function draw() {
    patch(summary, comparison(subjects, draw), refs.length > MAX_COMPARED && note(`Only the first ${MAX_COMPARED} are compared.`));
  }

  const { errors } = poll(signal, async () => {
    const shown = refs.slice(0, MAX_COMPARED);
    /** @type {Api.WorkflowPage[]} */
    const runs = await Promise.all(shown.map((ref) => get(url`workflows/${TRIAL.exec(ref)?.[1] ?? ref}`, {}, signal)));
    subjects = await Promise.all(shown.map((ref, index) => readSubject(ref, index, runs, signal)));
    draw();
    if (!curves.firstChild) curves.append(curvesPanel(signal, () => subjects.flatMap((each) => each.sources)));
    ready("Compare");
    return subjects.every((each) => format.hasEnded(each.state)) ? 4 * REFRESH_MS : REFRESH_MS;
  });
  const crumbs = h("p", { class: "crumbs" }, link("#/runs", "Runs"));
  return h("div", {}, crumbs, h("div", { class: "title" }, h("h1", {}, "Compare")), errors, summary, curves, diff);
}

/**
 * Read one run or trial. A handle gets its project, and a variable the suffix `(item)`, if the name alone is ambiguous.
 * @param {string} ref
 * @param {number} index
 * @param {Api.WorkflowPage[]} runs The runs of all subjects.
 * @param {AbortSignal} signal
 * @returns {Promise<Subject>}
 */
async function readSubject(ref, index, runs, signal) {
  const [, , task, number] = TRIAL.exec(ref) ?? [];
  const run = runs[index];
  const prefix = runs.some((each) => each.handle === run.handle && each.id !== run.id) ? `${run.handle} (${run.project})` : run.handle;
  const { description, command } = run;
  const suffix = distinctWords(run, runs);
  const values = new Map(Object.entries(run.params ?? {}));
  const marks = new Map();
  if (!task) {
    const { tasks } = await readTasks(run.id, signal);
    for (const each of tasks.filter((one) => !one.fanout)) {
      for (const [name, value] of Object.entries(each.outputs ?? {})) values.set(`${each.name}.${name}`, value);
    }
    await addListedScores(run, { values, marks }, signal);
    const sources = sourcesOfRun(run, tasks).map((source) => ({ ...source, prefix, suffix, color: color(index) }));
    return { ref, label: prefix, description, command, marks, state: format.runState(run), took: format.took(run), values, sources };
  }
  /** @type {Api.ItemList} */
  const { items: [item], redundant_metrics = [] } = await get(url`workflows/${run.id}/tasks/${task}/items`, { after: Number(number) - 1, limit: 1, history: true }, signal);
  const label = `${prefix}/${task}[${number}]`;
  if (!item) return { ref, label, state: "not found", took: "", values, marks, sources: [] };
  const isParam = (/** @type {string} */ name) => runs.some((each) => Object.hasOwn(each.params ?? {}, name));
  for (const [name, value] of Object.entries(format.variables(item))) values.set(isParam(name) ? `${name} (item)` : name, value);
  for (const [name, value] of Object.entries(item.outputs ?? {})) values.set(`${task}.${name}`, value);
  addLastReports(item, redundant_metrics, { values, marks });
  const source = { run: run.id, task, item: item.item, isLive: !format.hasEnded(item.state), prefix, suffix, color: color(index) };
  return { ref, label, description, command, marks, state: item.state, took: item.ran_ms ? format.duration(item.ran_ms) : "", values, sources: [source] };
}

/**
 * Add the scores that the list of runs shows: a sweep's best values, and the last metrics.
 * @param {Api.WorkflowPage} run @param {Pick<Subject, "values" | "marks">} subject @param {AbortSignal} signal
 */
async function addListedScores({ id, project, archived }, { values, marks }, signal) {
  /** @type {Api.RunTable} */
  const { rows: [run] } = await get("run-table", { project, archived, before: id + 1, limit: 1 }, signal);
  if (run?.id !== id) return;
  for (const [column, { value, mark = "", is_incomplete }] of Object.entries(run.cells ?? {})) {
    if (values.has(column) || Array.isArray(value)) continue;
    values.set(column, value);
    marks.set(column, is_incomplete ? INCOMPLETE : mark);
  }
}

/** Add a trial's last metrics, under the names that they would have as outputs. @param {Api.ItemPage} item @param {string[]} redundant @param {Pick<Subject, "values" | "marks">} subject */
function addLastReports(item, redundant, { values, marks }) {
  const hasSucceeded = item.state === "succeeded";
  const earlier = hasSucceeded ? [] : (item.attempts ?? []).map((attempt) => attempt.progress);
  for (const [name, value] of Object.entries(Object.assign({}, ...earlier, item.progress))) {
    const column = `${item.task}.${name.toLowerCase().replace(/[^a-z0-9_]/g, "_")}`;
    if (values.has(column) || !(typeof value === "number" || value instanceof format.LongInteger) || ["step", "total", ...redundant].includes(name)) continue;
    values.set(column, value);
    // With a warning, a successful trial may lack the output because it diverged after this report.
    if (!hasSucceeded || item.warning) marks.set(column, INCOMPLETE);
  }
}

/** @param {Subject} subject @param {string} name @param {boolean} isExact */
function markedCell({ values, marks }, name, isExact) {
  const mark = marks.get(name);
  if (mark === INCOMPLETE) return incompleteCell(values.get(name), name, isExact);
  return [valueCell(values.get(name), isExact), mark && h("small", {}, mark)];
}

/** Return the parts of a run's description that some other run lacks, such as `--lr 0.1`. @param {Api.WorkflowPage} run @param {Api.WorkflowPage[]} runs */
function distinctWords(run, runs) {
  /** @type {(page: Api.WorkflowPage) => string[]} */
  const words = (page) => [page.description, page.command].join(" ").match(OPTION_OR_WORD) ?? [];
  const others = runs.map((each) => new Set(words(each)));
  const text = words(run).filter((word) => others.some((each) => !each.has(word))).join(" ");
  return text.length > LEGEND_CHARS ? `${text.slice(0, LEGEND_CHARS)}…` : text;
}

/** @param {Subject[]} subjects @param {() => void} draw */
function comparison(subjects, draw) {
  const names = [...new Set(subjects.flatMap((each) => [...each.values.keys()]))];
  const differing = names.filter((name) => new Set(subjects.map((each) => format.json(each.values.get(name)))).size > 1);
  /** Return whether rounding would hide a difference. @param {string} name */
  const needsAllDigits = (name) => {
    const numbers = subjects.map((each) => each.values.get(name)).filter((value) => typeof value === "number");
    return new Set(numbers.map((value) => valueCell(value).textContent)).size < new Set(numbers).size;
  };
  const showsAll = Boolean(param("all"));
  /** @type {import("./widgets.js").Column<Subject>[]} */
  const values = (showsAll || !differing.length ? names : differing).map((name) => [
    h("span", { class: "verbatim" }, name),
    (each) => markedCell(each, name, needsAllDigits(name)),
  ]);
  const toggle = checkbox("Also show equal values", showsAll, (all) => {
    remember({ all });
    draw();
  });
  return card(
    ["Params and outputs", differing.length > 0 && differing.length < names.length && toggle],
    table(subjects, [
      ["Run", (each) => [swatch(color(subjects.indexOf(each))), link(refHref(each.ref), each.label, "strong")]],
      ["State", (each) => badge(each.state)],
      subjects.some((each) => each.description) && ["Description", (each) => [each.description, each.command && h("div", { class: "muted" }, each.command)], "wrap"],
      ...values,
      ["Took", (each) => each.took, "number"],
    ], { name: "comparison" }),
  );
}
