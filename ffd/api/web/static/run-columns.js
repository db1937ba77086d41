// Choose the columns of values in the list of runs. A column is `params.NAME`, `outputs.TASK.NAME` or `score`.
//
//   fit.1   lr = 0.1   main.loss = 0.3
//   fit.2   lr = 0.2   main.loss = 0.4
//   etl.1   day = 7    test.auc = 0.9
//
// Most of these runs have `lr`, so it gets a column, unlike `day`. The losses and the AUC share the column `score`.
// Without etl.1, `main.loss` would have its own column instead.

import * as format from "./format.js";
import { columnsOf, numberOf, objectiveOf, outputOf, unranked } from "./run-order.js";

export const SCORE = "score";
const DEFAULT_COLUMNS_COUNT = 3; // of params, and of outputs
const MIN_FILLED_SHARE = 0.5; // of the rows, for a default column

/** Return the value in a column such as `params.lr`. @param {Api.WorkflowPage} run @param {string} column */
export function valueOf(run, column) {
  const name = nameOf(column);
  if (!column.startsWith("params.")) return outputOf(run, name) ?? outputOf(unranked(run), name);
  return Object.hasOwn(run.params ?? {}, name) ? run.params?.[name] : undefined;
}

/** Return `lr` for `params.lr`. @param {string} column */
export function nameOf(column) {
  return column.slice(column.indexOf(".") + 1);
}

/** @param {Api.WorkflowPage[]} runs */
export function valueColumns(runs) {
  const params = runs.flatMap((run) => Object.keys(run.params ?? {}).map((name) => `params.${name}`));
  const outputs = runs.flatMap((run) => columnsOf(run).map((name) => `outputs.${name}`));
  return [...new Set([...(outputs.length ? [SCORE] : []), ...params, ...outputs])];
}

/** @param {Api.WorkflowPage[]} runs @param {(run: Api.WorkflowPage) => unknown} read */
export function differ(runs, read) {
  return new Set(runs.map((run) => format.json(read(run)))).size > 1;
}

/** Return whether a run has a number for an output, even an incomplete one. @param {Api.WorkflowPage} run @param {string} name */
export function hasNumber(run, name) {
  return (numberOf(run, name) ?? numberOf(unranked(run), name)) !== undefined;
}

/** Return whether there is a value, other than a list, a map or an artifact. @param {unknown} value */
function isScalar(value) {
  return value instanceof format.LongInteger || (value !== undefined && typeof value !== "object");
}

/**
 * Return the `TASK.OUTPUT` that is a run's score, if it has a value. That is the run's objective.
 * Without one, it is the objective of another listed run, or else the first number of the last task that has any.
 * Until a pipeline succeeds, a finished task may only have prepared the data, so only an unfinished task's number counts.
 * @param {Api.WorkflowPage} run @param {Api.WorkflowPage[]} runs
 */
export function scoreOf(run, runs) {
  const names = columnsOf(run);
  const own = objectiveOf(run);
  const objectives = own ? [own] : runs.map(objectiveOf);
  const objective = objectives.find((name) => name && names.includes(name));
  if (own || objective) return objective;
  const numeric = names.filter((name) => hasNumber(run, name));
  const lastTask = numeric.at(-1)?.split(".")[0];
  const isOfLastTask = (/** @type {string} */ name) => name.startsWith(`${lastTask}.`);
  const isUnfinished = Object.keys(run.unranked_metrics ?? {}).some(isOfLastTask);
  return run.state === "succeeded" || run.task_count === 1 || isUnfinished ? numeric.find(isOfLastTask) : undefined;
}

/** Choose the scores, then the common values that tell the runs apart best. The most useful come first. @param {Api.WorkflowPage[]} runs */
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
