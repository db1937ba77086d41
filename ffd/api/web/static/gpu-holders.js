// List the runs that hold the most GPUs, as `ffd ls -A --gpus` does.

import { get } from "./api.js";
import * as format from "./format.js";
import { href } from "./router.js";
import { card, link, note, table } from "./widgets.js";

const SHOWN_COUNT = 20;
const PAGE_COUNT = 1_000;
const MAX_AGE_MS = 60_000; // The daemon describes every run that holds a GPU, so the list is read less often than the map.

/** @type {{runs: Api.WorkflowPage[], atMs: number} | undefined} */
let last;

/** @param {AbortSignal} signal */
async function readHolders(signal) {
  /** @type {Api.WorkflowPage[]} */
  const runs = [];
  /** @type {number | null} */
  let before = null;
  do {
    /** @type {Api.WorkflowList} */
    const page = await get("workflows", { holds_gpus: true, limit: PAGE_COUNT, before: before ?? undefined }, signal);
    runs.push(...page.workflows);
    before = page.next;
  } while (before);
  return { runs: runs.sort((a, b) => (b.gpu_millis ?? 0) - (a.gpu_millis ?? 0)), atMs: Date.now() };
}

/** @param {string} project The only project to list, or "". @param {AbortSignal} signal */
export async function holdersCard(project, signal) {
  if (!last || Date.now() - last.atMs > MAX_AGE_MS) last = await readHolders(signal);
  const runs = last.runs.filter((run) => !project || run.project === project);
  const rest = runs.slice(SHOWN_COUNT);
  const restGpus = format.counted(format.sum(rest.map((run) => run.gpu_millis ?? 0)) / 1000, "GPU");
  return card(`Who holds the GPUs${project && ` of ${project}`}`,
    table(runs.slice(0, SHOWN_COUNT), [
      ["Run", (run) => link(href(["runs", run.id]), run.handle, "strong")],
      ["GPUs", (run) => format.number((run.gpu_millis ?? 0) / 1000), "number"],
      ["User", (run) => link(href(["runs"], { user: run.by, state: "running" }), format.user(run.by, run.by_display_name), "quiet")],
      ["Project", (run) => run.project],
      ["Priority", (run) => String(run.priority ?? 500), "number"],
      ["Running for", format.took, "number"],
    ], { key: (run) => run.id, name: "holders", none: "No run that you can see holds a GPU." }),
    note(rest.length > 0 && `Not shown: ${format.counted(rest.length, "smaller run")} with ${restGpus}. `, `As of ${format.timestamp(last.atMs).slice(11)}.`));
}
