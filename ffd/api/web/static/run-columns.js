// Choose the columns of values in the list of runs. A column is `params.NAME`, `outputs.TASK.NAME` or `score`.
//
//   fit.1   lr = 0.1   main.loss = 0.3
//   fit.2   lr = 0.2   main.loss = 0.4
//   etl.1   day = 7    test.auc = 0.9
//
// Most of these runs have `lr`, so it gets a column, unlike `day`. The losses and the AUC share the column `score`.
// Without etl.1, `main.loss` would have its own column instead.

import * as format from "./format.js";

export const SCORE = "score";
const DEFAULT_COLUMNS_COUNT = 3; // of params, and of outputs
const MIN_FILLED_SHARE = 0.5; // of the rows, for a default column

/** Return the value in a column such as `params.lr`. @param {Api.RunRow} run @param {string} column */
export function valueOf(run, column) {
  const name = nameOf(column);
  if (!column.startsWith("params.")) return run.cells?.[name]?.value;
  return Object.hasOwn(run.params ?? {}, name) ? format.exact(run.params)[name] : undefined;
}

/** Return `lr` for `params.lr`. @param {string} column */
export function nameOf(column) {
  return column.slice(column.indexOf(".") + 1);
}

/** @param {Api.RunRow[]} runs */
export function valueColumns(runs) {
  const params = runs.flatMap((run) => Object.keys(run.params ?? {}).map((name) => `params.${name}`));
  const outputs = runs.flatMap((run) => Object.keys(run.cells ?? {}).map((name) => `outputs.${name}`));
  return [...new Set([...(outputs.length ? [SCORE] : []), ...params, ...outputs])];
}

/** @param {Api.RunRow[]} runs @param {(run: Api.RunRow) => unknown} read */
export function differ(runs, read) {
  return new Set(runs.map((run) => format.json(read(run)))).size > 1;
}

/** Return whether there is a value, other than a list, a map or an artifact. @param {unknown} value */
function isScalar(value) {
  return value instanceof format.ExactNumber || (value !== undefined && typeof value !== "object");
}

/**
 * Return the `TASK.OUTPUT` that is a run's score, if it has a value. That is the run's objective.
 * Without one, it is the objective of another listed run, or else the first number of the last task that has any.
 * Until a pipeline succeeds, a finished task may only have prepared the data, so only an unfinished task's number counts.
 * @param {Api.RunRow} run @param {Api.RunRow[]} runs
 */
export function scoreOf(run, runs) {
  const names = Object.keys(run.cells ?? {});
  const own = run.objective;
  const objectives = own ? [own] : runs.map((each) => each.objective);
  const objective = objectives.find((name) => name && names.includes(name));
  if (own || objective) return objective;
  const numeric = names.filter((name) => run.cells?.[name].is_number);
  const lastTask = numeric.at(-1)?.split(".")[0];
  const isOfLastTask = (/** @type {string} */ name) => name.startsWith(`${lastTask}.`);
  const isUnfinished = Object.keys(run.unranked_metrics ?? {}).some(isOfLastTask);
  return run.state === "succeeded" || run.task_count === 1 || isUnfinished ? numeric.find(isOfLastTask) : undefined;
}

/** Choose the scores, then the common values that tell the runs apart best. The most useful come first. @param {Api.RunRow[]} runs */
export function defaultColumns(runs) {
  const scores = new Map(runs.map((run) => [run, scoreOf(run, runs)]));
  const scoreNames = [...new Set(scores.values())].filter(Boolean);
  const holders = (/** @type {string} */ column) => runs.filter((run) => isScalar(valueOf(run, column)));
  const variety = (/** @type {string} */ column) => new Set(holders(column).map((run) => format.json(valueOf(run, column)))).size;
  const repeatsScore = (/** @type {string} */ column) => holders(column).every((run) => column === `outputs.${scores.get(run)}`);

  const first = scoreNames.length > 1 ? [SCORE] : scoreNames.map((name) => `outputs.${name}`);
  const others = valueColumns(runs)
    .filter((column) => holders(column).length >= MIN_FILLED_SHARE * runs.length)
    .filter((column) => !first.includes(column) && !repeatsScore(column))
    .filter((column) => runs.length === 1 || differ(runs, (run) => valueOf(run, column)))
    .sort((a, b) => variety(b) - variety(a));
  const params = others.filter((column) => column.startsWith("params.")).slice(0, DEFAULT_COLUMNS_COUNT);
  const outputs = others.filter((column) => column.startsWith("outputs.")).slice(0, DEFAULT_COLUMNS_COUNT - first.length);
  return [...first, ...outputs, ...params];
}
