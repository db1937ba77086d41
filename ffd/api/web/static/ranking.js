// A sweep's winner and its means over seeds. The daemon ranks the trials, with the code that `ffd describe` uses.

import { get, poll, url } from "./api.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { href } from "./router.js";
import { card, facts, link, note, table, valueCell } from "./widgets.js";

/** @typedef {Api.Ranking & {best?: Api.ItemPage}} Ranked */

const MAX_RANKED_TRIALS = 1_000; // as in the daemon
const SETTINGS_SHOWN = 10;
const REFRESH_MS = 15_000;

/** Return whether the run's objective names this fan-out. @param {Api.WorkflowPage} run @param {Api.TaskPage} task */
export function hasObjective({ labels = {} }, task) {
  return Boolean(task.fanout && (labels["ffd-minimize"] ?? labels["ffd-maximize"])?.startsWith(`${task.name}.`));
}

/**
 * Read a fan-out's ranking and its best trial. Return nothing if it has too many trials.
 * @param {Api.WorkflowPage} run @param {Api.TaskPage} task @param {AbortSignal} signal @returns {Promise<Ranked | undefined>}
 */
export async function readRanking(run, task, signal) {
  if ((task.copy_count ?? task.item_count ?? 1) > MAX_RANKED_TRIALS) return undefined;
  /** @type {Api.Ranking} */
  const ranking = await get(url`workflows/${run.id}/tasks/${task.name}/ranking`, {}, signal);
  if (!ranking.trials.length) return ranking;
  const { items } = await get(url`workflows/${run.id}/tasks/${task.name}/items`, { after: ranking.trials[0] - 1, limit: 1 }, signal);
  return { ...ranking, best: items[0] };
}

/** Order items as the ranking does, followed by those without a score. @param {Api.ItemPage[]} items @param {Api.Ranking} ranking */
export function inRankedOrder(items, { trials, incomplete }) {
  const places = new Map([...trials, ...incomplete.map(({ item }) => item)].map((item, place) => [item, place]));
  return items.toSorted((a, b) => (places.get(a.item) ?? places.size) - (places.get(b.item) ?? places.size));
}

/** Keep the ranking on a run's overview up to date. @param {AbortSignal} signal @param {() => import("./run-data.js").RunData} current */
export function rankingPanel(signal, current) {
  const content = h("div");
  const { errors } = poll(signal, async () => {
    const { run, tasks } = current();
    const task = tasks.find((each) => hasObjective(run, each));
    const ranking = task && await readRanking(run, task, signal);
    patch(content, ranking && rankingCard(run, ranking));
    return format.hasEnded(run.state) ? Infinity : REFRESH_MS;
  });
  return h("div", {}, errors, content);
}

/** Show the winners and the settings' means, or nothing if there are none yet. @param {Api.WorkflowPage} run @param {Ranked} ranking */
export function rankingCard(run, ranking) {
  const { task, objective, best, settings, incomplete: [rival] } = ranking;
  const hasMeans = settings.some((setting) => setting.count);
  if (!best && !hasMeans) return false;
  const trialLink = (/** @type {number} */ item) => link(href(["runs", run.id, "tasks", task], { item }), `${task}[${item}]`, "strong");
  const score = (/** @type {unknown} */ value) => `${objective} ${valueCell(value).textContent}`;
  const winners = best && facts([
    ["Best setting", settings.length > 1 && [h("b", {}, format.pairs(settings[0].values)), ` with mean ${score(settings[0].mean)}`, coverage(settings[0])]],
    ["Best trial", [trialLink(best.item), ` (${format.pairs(format.variables(best))}) with ${score(best.outputs?.[objective])}`]],
    ["Warning", best.warning],
    ["Incomplete", rival?.beats_best && [trialLink(rival.item), ` has not succeeded, but is better with ${score(rival.value)}`]],
  ]);
  const order = objective ? `Ranking by ${objective}, ${ranking.is_maximized ? "highest" : "lowest"} first` : `Means of ${ranking.averaged}`;
  return card(order, winners, hasMeans && settingsTable(ranking),
    settings.length > SETTINGS_SHOWN && note(`These are the first ${SETTINGS_SHOWN} of ${settings.length} settings. ffd describe lists more.`));
}

/** @param {Api.Setting} setting */
function coverage({ count, trials }) {
  return count < trials.length && `, of only ${count} of its ${trials.length} trials`;
}

/** @param {Api.Ranking} ranking */
function settingsTable({ settings, mean_over }) {
  const shown = settings.slice(0, SETTINGS_SHOWN);
  /** @type {import("./widgets.js").Column<Api.Setting>[]} */
  const variables = [...new Set(shown.flatMap((setting) => Object.keys(setting.values)))].map((name) =>
    [h("span", { class: "verbatim" }, name), (setting) => valueCell(format.exact(setting.values)[name])]);
  const omitted = (/** @type {Api.Setting} */ setting) => format.countsText(setting.omitted);
  return table(shown, [
    ...variables,
    [`Mean over ${mean_over.join(" and ")}`, ({ mean }) => mean !== null && valueCell(mean)],
    ["Std", ({ std }) => std !== null && valueCell(std)],
    ["Trials", ({ count }) => String(count)],
    shown.some(omitted) && ["Omitted", omitted, "muted"],
  ], { name: "settings" });
}
