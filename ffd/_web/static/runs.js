// The list of runs, with its filters, its order, its columns of params and outputs, and the selection to compare.

import { get, poll, url } from "./api.js";
import { MAX_COMPARED, Selection } from "./compare.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { go, href, hrefWith, numberParam, param, query, remember } from "./router.js";
import {
  betterUnranked, columnOf, columnsOf, isHighestBest, MAX_SORTED_RUNS, meanMark, numberOf, objectiveOf, outputOf, readCandidates, sortRuns, unranked,
} from "./run-order.js";
import { badge, card, checkbox, incompleteCell, link, menu, note, progressBar, ready, table, tone, valueCell } from "./widgets.js";

/** @typedef {import("./widgets.js").Column<Api.WorkflowPage>} Column */
/**
 * The rows to show. `next` has the parameters of the next page, if there is one.
 * @typedef {{runs: Api.WorkflowPage[], next?: import("./router.js").Params, isDescending?: boolean, notes: string[]}} Page
 */

const PAGE_COUNT = 50;
const REFRESH_MS = 5_000;
const DEFAULT_COLUMNS_COUNT = 3; // of params, and of outputs
const REASONS_COUNT = 10; // Each takes a request.
const REASONS_REFRESH_MS = 15_000;
const STATES = ["running", "suspended", "succeeded", "failed", "cancelled"];
const RANKING_LABELS = ["ffd-minimize", "ffd-maximize", "ffd-mean-over"];
const FIRST_PAGE = { before: "", first: "" };
const TEXT_FILTERS = { name: "Name", project: "Project", user: "User", label: "Label" };

/** @param {AbortSignal} signal */
export function runsView(signal) {
  const [tools, list] = [h("div", { class: "buttons" }), h("div")];
  const selection = new Selection(draw);
  const sort = columnOf(param("sort"));
  const first = Math.max(0, numberParam("first") ?? 0); // the position in a sorted list
  /** @type {Page} */
  let page;
  /** Why runs wait, by ID. @type {Map<number, string>} */
  let reasons = new Map();
  let asked = { ids: "", atMs: 0 };

  function draw() {
    const all = valueColumns(page.runs);
    const chosen = query().has("column") ? query().getAll("column").filter(Boolean) : defaultColumns(page.runs, all);
    const shown = sort && !chosen.includes(`outputs.${sort}`) ? [`outputs.${sort}`, ...chosen] : chosen;
    patch(tools, columnChooser([...new Set([...all, ...shown])], shown, draw), selection.button());
    const { next } = page;
    patch(
      list,
      page.notes.map((text) => note(text)),
      card("", runsTable(page, shown, selection, reasons)),
      page.runs.some((run) => run.omitted_outputs_count) &&
        note("Some outputs are too large or too many for this list. The page of their task has them."),
      h("div", { class: "buttons pager" },
        (sort || param("before")) && link(hrefWith({ ...FIRST_PAGE, sort: "", order: "" }), "Newest", "button"),
        sort && first > 0 && link(hrefWith({ first: Math.max(0, first - PAGE_COUNT) }), "Previous", "button"),
        next && h("button", { type: "button", onclick: () => go(next) }, sort ? "Next" : "Older")),
    );
    ready("Runs");
  }

  const { errors } = poll(signal, async () => {
    page = sort ? await sortedPage(sort, first, signal) : await newestPage(signal);
    draw();
    const waiting = page.runs.filter(mayWait).slice(0, REASONS_COUNT);
    const ids = waiting.map((run) => run.id).join();
    if (ids !== asked.ids || performance.now() - asked.atMs > REASONS_REFRESH_MS) {
      reasons = await readReasons(waiting, signal);
      asked = { ids, atMs: performance.now() };
      signal.throwIfAborted();
      draw();
    }
    return sort || param("archived") ? 12 * REFRESH_MS : REFRESH_MS;
  });
  return h("div", {}, h("div", { class: "title" }, h("h1", {}, "Runs"), tools), filters(), errors, list);
}

/** @param {AbortSignal} signal @returns {Promise<Page>} */
async function newestPage(signal) {
  const { workflows, next } = await get("workflows", { ...listParams(), before: param("before"), limit: PAGE_COUNT }, signal);
  return { runs: workflows, next: next === null ? undefined : { before: next }, notes: [] };
}

/** @param {string} column @param {number} first @param {AbortSignal} signal @returns {Promise<Page>} */
async function sortedPage(column, first, signal) {
  const { runs, isCut } = await readCandidates(listParams(), signal);
  const isDescending = param("order") ? param("order") === "desc" : isHighestBest(runs, column);
  const notes = [];
  if (isCut) notes.push(`Only the newest ${format.number(MAX_SORTED_RUNS)} runs are sorted, so an older one may be better. Narrow the filters.`);
  const unread = runs.filter((run) => !run.outputs || (run.omitted_outputs_count && outputOf(run, column) === undefined));
  if (unread.length) notes.push(`Runs whose outputs could not all be listed come last, such as ${unread[0].handle}.`);
  const sorted = sortRuns(runs, column, isDescending);
  const better = betterUnranked(sorted, column, isDescending).map((run) => run.handle);
  if (better.length) notes.push(`A job or trial that has not succeeded beats the first row: ${format.some(better)}.`);
  const end = first + PAGE_COUNT;
  const next = end < runs.length ? { first: end } : undefined;
  return { runs: sorted.slice(first, end), next, isDescending, notes };
}

/** Return whether a run is in progress without a running task. @param {Api.WorkflowPage} run */
function mayWait(run) {
  return format.runState(run) === "waiting" || Boolean(run.state === "running" && run.counts?.launching && !run.counts.running);
}

/** Ask why runs wait, and shorten the answers as `ffd ls` does. @param {Api.WorkflowPage[]} runs @param {AbortSignal} signal */
async function readReasons(runs, signal) {
  const reasons = new Map();
  for (const run of runs) {
    /** @type {Api.Explain | undefined} */
    const why = await get(url`workflows/${run.id}/why`, {}, signal).catch(() => undefined); // It may have been deleted.
    const [first, ...rest] = (why?.headline ?? "").split("; ");
    reasons.set(run.id, format.runState(run) === "waiting" ? first : rest.join("; "));
  }
  return reasons;
}

/** Say why a run has failed or waits, or return "". @param {Api.WorkflowPage} run @param {Map<number, string>} reasons */
function reasonOf(run, reasons) {
  const { cause } = run;
  if (!cause) return mayWait(run) ? reasons.get(run.id) ?? "" : "";
  if (cause.kind === "cancelled" && !cause.task && cause.message) return cause.message;
  const item = (cause.item ?? 0) > 0 ? `[${cause.item}]` : "";
  const subject = cause.task && (item || run.task_count !== 1) ? `${cause.task}${item}: ` : "";
  const node = cause.node ? ` (on ${cause.node})` : ""; // It comes last, because a narrow list cuts the text.
  const mayHaveWaited = cause.hang && (cause.hang.kind !== "unknown" || cause.kind === "error");
  return subject + format.causeText({ ...cause, node: "" }) + (mayHaveWaited ? "" : node);
}

function listParams() {
  return {
    name: param("name"),
    project: param("project").replace(/([^/])$/, "$1/"), // includes the sub-projects
    by: param("user"),
    state: param("state"),
    label: query().getAll("label"),
    archived: Boolean(param("archived")),
    outputs: true,
  };
}

function filters() {
  const labels = query().getAll("label");
  const labelsText = labels.join(", ");
  const inputs = Object.entries(TEXT_FILTERS).map(([name, title]) => {
    const placeholder = name === "label" ? "key=value, …" : "any";
    return h("label", { class: "field" }, title, h("input", { name, value: name === "label" ? labelsText : param(name), placeholder, type: "search" }));
  });
  const form = h("form", { class: "filters", role: "search" },
    inputs,
    menu("State", "state", [["", "any"], ["waiting", "waiting to start"], ...STATES.map((state) => /** @type {[string, string]} */ ([state, state]))], param("state")),
    h("button", {}, "Filter"),
    checkbox("Archived", Boolean(param("archived")), () => form.requestSubmit(), { name: "archived", value: "true" }));
  form.state.onchange = () => form.requestSubmit();
  form.onsubmit = (event) => {
    event.preventDefault();
    const entries = [...new FormData(form)].map(([name, value]) => [name, String(value).trim()]);
    const values = Object.fromEntries(entries);
    // A label's own value may contain a comma, so only what the user has typed is split.
    const label = values.label === labelsText.trim() ? labels : values.label.split(/\s*,\s*/).filter(Boolean);
    go({ ...FIRST_PAGE, archived: "", ...values, label });
  };
  return form;
}

/** Return the value in a column such as `params.lr`. @param {Api.WorkflowPage} run @param {string} column */
function valueOf(run, column) {
  const name = nameOf(column);
  if (!column.startsWith("params.")) return outputOf(run, name) ?? outputOf(unranked(run), name);
  return Object.hasOwn(run.params ?? {}, name) ? run.params?.[name] : undefined;
}

/** Return `lr` for `params.lr`. @param {string} column */
function nameOf(column) {
  return column.slice(column.indexOf(".") + 1);
}

/** @param {Api.WorkflowPage[]} runs */
function valueColumns(runs) {
  const params = runs.flatMap((run) => Object.keys(run.params ?? {}).map((name) => `params.${name}`));
  const outputs = runs.flatMap((run) => columnsOf(run).map((name) => `outputs.${name}`));
  return [...new Set([...params, ...outputs])];
}

/** @param {Api.WorkflowPage[]} runs @param {(run: Api.WorkflowPage) => unknown} read */
function differ(runs, read) {
  return new Set(runs.map((run) => format.json(read(run)))).size > 1;
}

/** Choose the objectives, then what tells the runs apart best. @param {Api.WorkflowPage[]} runs @param {string[]} columns */
function defaultColumns(runs, columns) {
  const isScalar = (/** @type {unknown} */ value) => typeof value !== "object" || value instanceof format.LongInteger;
  const variety = new Map(columns.map((column) => {
    const values = runs.map((run) => valueOf(run, column));
    return [column, new Set(values.filter(isScalar).map(format.json)).size];
  }));
  const objectives = new Set(runs.map((run) => `outputs.${objectiveOf(run)}`));
  const telling = columns.filter((column) => runs.length === 1 || objectives.has(column) || differ(runs, (run) => valueOf(run, column)));
  // An output that has only lists, with a value for each trial, would push the other columns out of view.
  const candidates = telling.filter((column) =>
    column.startsWith("params.") || runs.some((run) => valueOf(run, column) !== undefined && !Array.isArray(valueOf(run, column))));
  const best = candidates.toSorted((a, b) =>
    Number(objectives.has(b)) - Number(objectives.has(a)) || (variety.get(b) ?? 0) - (variety.get(a) ?? 0));
  const chosen = ["params.", "outputs."].flatMap((kind) =>
    best.filter((column) => column.startsWith(kind)).slice(0, DEFAULT_COLUMNS_COUNT));
  return columns.filter((column) => chosen.includes(column));
}

/** @param {string[]} all @param {string[]} shown @param {() => void} draw */
function columnChooser(all, shown, draw) {
  const boxes = all.map((column) =>
    checkbox(column, shown.includes(column), (checked) => {
      const next = all.filter((each) => (each === column ? checked : shown.includes(each)));
      remember({ column: next.length ? next : [""] });
      draw();
    }));
  return h("details", { class: "dropdown" },
    h("summary", { class: "button" }, "Columns"),
    h("div", {}, all.length ? boxes : h("span", { class: "muted" }, "These runs have no params or outputs.")));
}

/** Make the column of a param or an output. The title of an output with numbers sorts by it. @param {Page} page @param {string} column @returns {Column} */
function valueColumn({ runs, isDescending }, column) {
  const name = nameOf(column);
  const title = h("span", { class: "verbatim", title: column }, name);
  if (column.startsWith("params.")) return [title, (run) => valueCell(valueOf(run, column))];
  const isSorted = name === columnOf(param("sort"));
  const order = isSorted ? isDescending : undefined;
  const cell = (/** @type {Api.WorkflowPage} */ run) => {
    const last = outputOf(unranked(run), name, order);
    if (last !== undefined && outputOf(run, name, order) === undefined) return incompleteCell(last, name);
    const mark = meanMark(run, name, order);
    const hint = "The mean of the best setting, without its unfinished, failed and NaN trials";
    return [valueCell(outputOf(run, name, order)), mark && h("small", { title: hint }, mark)];
  };
  if (!isSorted && runs.every((run) => (numberOf(run, name) ?? numberOf(unranked(run), name)) === undefined)) return [title, cell];
  const reversed = isDescending ? "asc" : "desc";
  const onclick = () => go({ ...FIRST_PAGE, sort: name, order: isSorted && reversed });
  const arrow = isSorted && (isDescending ? " ↓" : " ↑");
  return [h("button", { type: "button", class: "sort", title: "Sort by this column", onclick }, title, arrow), cell];
}

/** @param {Page} page @param {string[]} shown @param {Selection} selection @param {Map<number, string>} reasons */
function runsTable(page, shown, selection, reasons) {
  const { runs } = page;
  /** @param {string} filter @param {string} value @param {string} text */
  const filterLink = (filter, value, text, className = "quiet") =>
    link(hrefWith({ ...FIRST_PAGE, [filter]: value }), text, className);
  /** @param {Api.WorkflowPage} run */
  const labels = (run) => Object.entries(run.labels ?? {})
    .filter(([key]) => !RANKING_LABELS.includes(key))
    .map((pair) => filterLink("label", pair.join("="), pair.join("="), "chip"));
  /** @param {string | undefined} text */
  const remark = (text, className = "") => text && h("div", { class: `description ${className}`, title: text }, text);
  const hasItems = (/** @type {Api.WorkflowPage} */ run) => format.sum(Object.values(run.counts ?? {})) > 1;
  const showsLabels = runs.length === 1 ? labels(runs[0]).length > 0 : differ(runs, (run) => labels(run).map((chip) => chip.textContent));
  return table(runs, [
    [h("span", { class: "hidden-label" }, `Select up to ${MAX_COMPARED}`), (run) => selection.box(String(run.id), run.handle), "select"],
    ["Run", (run) => [
      link(href(["runs", run.id]), run.handle, "strong"),
      remark(run.description, run.command && "quiet"),
      remark(run.command),
      remark(reasonOf(run, reasons), `reason ${run.cause ? tone(format.runState(run)) : "warn"}`),
      remark(run.warning && `Warning: ${run.warning}`, "reason warn"),
    ]],
    ["State", (run) => (run.counts?.unapproved ? badge("unapproved", "needs approval") : badge(format.runState(run)))],
    runs.some(hasItems) && ["Items", (run) => hasItems(run) && progressBar(run.counts), "widest"],
    differ(runs, (run) => run.project) && ["Project", (run) => filterLink("project", run.project, run.project)],
    differ(runs, (run) => run.by) && ["User", (run) => filterLink("user", run.by ?? "", format.user(run.by, run.by_display_name)), "wide"],
    ...shown.map((column) => valueColumn(page, column)),
    showsLabels && ["Labels", labels, "wide"],
    ["Submitted", (run) => h("span", { title: format.timestamp(run.accepted_at_ms) }, format.ago(run.accepted_at_ms)), "number muted"],
    ["Took", format.took, "number"],
  ], { key: (run) => run.id, name: "runs", none: "No runs match. Change the filters, or start one with ffd submit." });
}
