// Reads all matching runs and sorts them by an output. `cli/viewing/run_order.py` has the same rules.

import { ApiError, get } from "./api.js";
import { LongInteger } from "./format.js";

export const MAX_SORTED_RUNS = 10_000;
const READ_COUNT = 500;
const SUMMARY = /^([^.]+\.[^.]+)\.(?:best|last|(?:mean|min|max)(?:_of)?)$/;

/** Return an output's column. A sweep's `main.loss.best` shares `main.loss` with single jobs. @param {string} key */
export function columnOf(key) {
  return SUMMARY.exec(key)?.[1] ?? key;
}

/** Return the key that stands for a column. @param {Api.WorkflowPage} run @param {string} column @param {boolean} [isDescending] */
function keyOf({ outputs }, column, isDescending) {
  const kinds = ["mean", "best", "last"];
  if (isDescending !== undefined) kinds.push(isDescending ? "max" : "min");
  return [...kinds.map((kind) => `${column}.${kind}`), column].find((key) => Object.hasOwn(outputs ?? {}, key));
}

/**
 * Return a run's value in an output's column. Omit `isDescending` if the list is not sorted by that column.
 * A sweep without an objective counts with the value that sorts first. Unsorted, it shows its list or else its range.
 * @param {Api.WorkflowPage} run @param {string} column @param {boolean} [isDescending]
 */
export function outputOf(run, column, isDescending) {
  const key = keyOf(run, column, isDescending);
  if (key) return run.outputs?.[key];
  const range = [run.outputs?.[`${column}.min`], run.outputs?.[`${column}.max`]];
  if (range[0] === undefined) return undefined;
  return range.map((end) => Number(Number(String(end)).toPrecision(6))).join(" to ");
}

/**
 * Return `(mean)` if `outputOf` is a mean, `(mean of 1/3)` if that lacks trials, and otherwise "".
 * @param {Api.WorkflowPage} run @param {string} column @param {boolean} [isDescending]
 */
export function meanMark(run, column, isDescending) {
  const key = keyOf(run, column, isDescending);
  const counts = key !== column && run.outputs?.[`${key}_of`];
  if (counts && counts[0] < counts[1]) return `(mean of ${counts[0]}/${counts[1]})`;
  return counts || key === `${column}.mean` ? "(mean)" : "";
}

/** Return a run whose outputs are the last reports of its unsuccessful jobs and trials. @param {Api.WorkflowPage} run */
export function unranked(run) {
  return { ...run, outputs: run.unranked_metrics };
}

/** Return the columns in which a run has a value. @param {Api.WorkflowPage} run */
export function columnsOf(run) {
  return Object.keys({ ...run.outputs, ...run.unranked_metrics }).map(columnOf);
}

/** Return the `TASK.OUTPUT` that ranks a run's trials, if there is one. @param {Api.WorkflowPage} run */
export function objectiveOf({ labels = {} }) {
  return labels["ffd-minimize"] ?? labels["ffd-maximize"];
}

/** Return whether the first run that ranks by the column maximizes it. @param {Api.WorkflowPage[]} runs @param {string} column */
export function isHighestBest(runs, column) {
  const first = runs.find((run) => objectiveOf(run) === column);
  return first !== undefined && first.labels?.["ffd-minimize"] === undefined;
}

/** Return a run's number in a column, or undefined. @param {Api.WorkflowPage} run @param {string} column */
export function numberOf(run, column, isDescending = false) {
  const value = outputOf(run, column, isDescending);
  if (value instanceof LongInteger) return Number(String(value));
  return typeof value === "number" ? value : undefined;
}

/**
 * Sort runs by their number in a column. Unranked numbers follow, then the rest. Ties keep their order.
 * @param {Api.WorkflowPage[]} runs @param {string} column @param {boolean} isDescending
 */
export function sortRuns(runs, column, isDescending) {
  const sign = isDescending ? -1 : 1;
  const rows = runs.map((run) => {
    const numbers = [numberOf(run, column, isDescending), numberOf(unranked(run), column, isDescending), 0];
    const group = numbers.findIndex((number) => number !== undefined);
    return { run, group, key: sign * (numbers[group] ?? 0) };
  });
  return rows.sort((a, b) => a.group - b.group || a.key - b.key).map(({ run }) => run);
}

/**
 * Return the runs with an incomplete score that beats the first row. One seed does not compete with means.
 * @param {Api.WorkflowPage[]} sorted @param {string} column @param {boolean} isDescending
 */
export function betterUnranked(sorted, column, isDescending) {
  const sign = isDescending ? -1 : 1;
  const key = (/** @type {Api.WorkflowPage} */ run) => sign * (numberOf(run, column, isDescending) ?? NaN);
  const better = sorted.filter((run) => key(unranked(run)) < key(sorted[0]) && !meanMark(run, column, isDescending));
  return better.sort((a, b) => key(unranked(a)) - key(unranked(b)));
}

/**
 * Read the newest runs of the store and the archive together. With `params.archived`, read only the archive.
 * @param {import("./router.js").Params} params @param {AbortSignal} signal
 */
export async function readCandidates(params, signal, limit = MAX_SORTED_RUNS) {
  /** @param {boolean} archived */
  async function read(archived) {
    /** @type {Api.WorkflowList} */
    let list = { workflows: [], next: 0 };
    while (list.next !== null && list.workflows.length <= limit) {
      const { workflows, next } = await get("workflows", { ...params, archived, before: list.next, limit: READ_COUNT }, signal);
      list = { workflows: [...list.workflows, ...workflows], next };
    }
    return list.workflows;
  }

  // The store is read first, so that a run which is being archived is not missed.
  const stored = params.archived ? [] : await read(false);
  const archived = await read(true).catch((error) => {
    if (params.archived || !(error instanceof ApiError && error.field === "archived")) throw error;
    return []; // The daemon has no archive.
  });
  const runs = [...new Map([...stored, ...archived].map((run) => [run.id, run])).values()].sort((a, b) => b.id - a.id);
  return { runs: runs.slice(0, limit), isCut: runs.length > limit };
}
