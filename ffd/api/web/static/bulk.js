// Cancel or retry the selected runs after one question.
//
// The runs are read again for the question, and each request names the round that was counted. So the daemon refuses a
// run that someone has retried since, and the result names it.

import { send } from "./actions.js";
import { ApiError, get, messageOf, post, url } from "./api.js";
import { button, confirm, notices, report } from "./dialogs.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { readTasks } from "./run-data.js";
import { toast } from "./widgets.js";

/** @typedef {{skip?: string, warnings?: string[]}} Check `skip` says why a run is left out. */
/**
 * @typedef {object} Action
 * @property {string} past
 * @property {string} consequence
 * @property {(run: Api.WorkflowPage) => Promise<Check>} check
 */

export const MAX_SELECTED = 200;

/** @type {Record<string, Action>} */
const ACTIONS = {
  Cancel: {
    past: "cancelled",
    consequence: "Running tasks will be stopped.",
    check: async (run) => ({ skip: format.hasEnded(run.state) ? "it has ended" : "" }),
  },
  Retry: {
    past: "retried",
    consequence: "Their unsuccessful tasks run again. A run that would lose results or checkpoints is skipped.",
    check: checkRetry,
  },
};

/** @param {Api.WorkflowPage} run */
function isRunning(run) {
  return format.runState({ ...run, state: "running", verdict: "" }) === "running";
}

/** @param {Api.WorkflowPage} run @returns {Promise<Check>} */
async function checkRetry(run) {
  if (!format.hasEnded(run.state)) return { skip: "it has not ended" };
  if (run.state === "succeeded") return { skip: "it has succeeded" };
  /** @type {Api.RetryPage} */
  const { again = [], lost = [], lost_checkpoints, warnings } = await post(url`workflows/${run.id}:preview_retry`, {});
  // `lost` leaves out a successful task that comes after a failed one. A `finally` task is meant to run in each round.
  const redone = again.filter((each) => each.state === "succeeded" && !lost.includes(each.task)).map((each) => each.task);
  if (redone.length) {
    const { tasks } = await readTasks(run.id, new AbortController().signal);
    lost.push(...redone.filter((name) => !tasks.some((task) => task.name === name && task.finally_)));
  }
  if (lost.length) return { skip: `a retry would discard the results of ${format.some(lost)}` };
  if (lost_checkpoints?.length) return { skip: `a retry would discard the checkpoints of ${format.some(lost_checkpoints)}` };
  return { warnings };
}

/** @param {import("./compare.js").Selection} selection @param {Api.WorkflowPage[]} listed The rows of the page. @param {string} denial @param {() => void} done */
export function bulkButtons(selection, listed, denial, done) {
  const { length } = selection.refs;
  return length > 0 && Object.keys(ACTIONS).map((verb) =>
    button(`${verb} ${length}`, denial, () => ask(verb, selection, listed, done).catch((error) => toast(messageOf(error))), verb === "Cancel" ? "danger" : ""));
}

/** @param {Api.WorkflowPage} run */
function label(run) {
  return `${run.handle} (${run.project})`;
}

/** Read the selected runs, and sort out those to which the action does not apply. @param {Action} action @param {string[]} refs */
async function examine(action, refs) {
  /** @type {{runs: Api.WorkflowPage[], skipped: string[], warnings: string[]}} */
  const plan = { runs: [], skipped: [], warnings: [] };
  for (const ref of refs) {
    let name = `run ${ref}`;
    try {
      /** @type {Api.WorkflowPage} */
      const run = await get(url`workflows/${ref}`, {});
      name = label(run);
      const { skip, warnings = [] } = run.archived ? { skip: "it is archived" } : await action.check(run);
      if (skip) plan.skipped.push(`Skipped ${name}: ${skip}`);
      else plan.runs.push(run);
      plan.warnings.push(...warnings.map((text) => `${name}: ${text}`));
    } catch (error) {
      if (!(error instanceof ApiError) || error.isUnreachable) throw error;
      plan.skipped.push(`Skipped ${name}: ${error.message}`);
    }
  }
  return plan;
}

/** @param {string} verb @param {import("./compare.js").Selection} selection @param {Api.WorkflowPage[]} listed @param {() => void} done */
async function ask(verb, selection, listed, done) {
  const action = ACTIONS[verb];
  const view = location.hash;
  /** @type {Api.Caller} */
  const caller = await get("whoami", {});
  const { runs, skipped, warnings } = await examine(action, selection.refs.slice(0, MAX_SELECTED));
  if (location.hash !== view || document.querySelector("dialog")) return; // The user has moved on, or clicked twice.
  if (!runs.length) return report(`No selected run can be ${action.past}`, notices(skipped));

  const running = runs.filter((run) => !format.hasEnded(run.state) && isRunning(run));
  const foreign = runs.filter((run) => run.by !== caller.name);
  const users = [...new Set(foreign.map((run) => format.user(run.by, run.by_display_name)))];
  const counts = `Running: ${running.length}. Of other users: ${foreign.length}${users.length ? ` (${format.some(users, 5)})` : ""}.`
    + (skipped.length ? ` Skipped: ${skipped.length}.` : "");
  const hidden = runs.filter((run) => !listed.some(({ id }) => id === run.id));
  if (hidden.length) warnings.unshift(`Selected earlier, and not on this page of the list: ${format.some(hidden.map(label))}`);
  // Running runs come last, or their GPUs would start the waiting ones. Retried runs keep their order in the queue.
  const ordered = runs.toSorted((a, b) => Number(running.includes(a)) - Number(running.includes(b)) || (verb === "Retry" ? a.id - b.id : b.id - a.id));
  confirm({
    question: `${verb} ${format.counted(runs.length, "run")}?`,
    verb: `${verb} ${format.counted(runs.length, "run")}`,
    content: [
      h("p", {}, h("b", {}, counts), " ", action.consequence),
      h("p", { class: "muted long" }, runs.map(label).join(", ")),
      h("div", { class: "long" }, notices([...warnings, ...skipped])),
    ],
    isDestructive: verb === "Cancel",
    async act(key) {
      const { doneCount, remarks } = await apply(verb, ordered, key);
      const message = `${doneCount} of ${format.counted(runs.length + skipped.length, "run")} ${action.past}`;
      if (remarks.length || skipped.length) report(message, notices([...remarks, ...skipped]));
      if (location.hash === view) selection.set([]);
      return message;
    },
  }, done);
}

/**
 * Send the action for each run. If the daemon is unreachable, throw: the same `key` makes another try harmless.
 * @param {string} verb @param {Api.WorkflowPage[]} runs @param {string} key
 */
async function apply(verb, runs, key) {
  let doneCount = 0;
  const remarks = [];
  for (const run of runs) {
    try {
      /** @type {Api.Done} */
      const { preemptions = [] } = await send(run, verb.toLowerCase(), {}, `${key}-${run.id}`);
      doneCount += 1;
      remarks.push(...preemptions.map((text) => `${label(run)}: ${text}`));
    } catch (error) {
      if (error instanceof ApiError && !error.isUnreachable) remarks.push(`Refused ${label(run)}: ${error.message}`);
      else throw new Error(`The daemon became unreachable at ${label(run)}, after ${doneCount} ${ACTIONS[verb].past}. Try again.`, { cause: error });
    }
  }
  return { doneCount, remarks };
}
