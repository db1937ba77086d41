// The card with the answer of `ffd diff`. It is read once, because the daemon compares files for it.

import { get, poll, url } from "./api.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { card, note } from "./widgets.js";

const SHOWN_TASKS_COUNT = 3;
/** @type {Record<string, string>} */
const TITLES = {
  param: "Parameter", definition: "Definition", file: "File", package: "Package", image: "Image", input: "Input", variable: "Variable",
  attempts: "Attempts", gpu: "GPU",
};
/** @type {Record<string, string>} */
const TONES = { "-": "bad", "+": "good" };

/** @param {AbortSignal} signal @param {string} a @param {string} b */
export function diffPanel(signal, a, b) {
  const content = h("div");
  const { errors } = poll(signal, async () => {
    patch(content, diffCard(await get(url`workflows/${a}/diff/${b}`, {}, signal)));
    return Infinity;
  });
  return h("div", { class: "diff" }, errors, content);
}

/** @param {Api.RunDiff} diff */
function diffCard({ a, b, differences = [], unknown = [], omitted = {}, never_seen = [] }) {
  const name = (/** @type {Api.ComparedRun} */ run) => (a.project === b.project ? run.handle : `${run.handle} (${run.project})`);
  return card(`Differences from ${name(a)} to ${name(b)}`,
    differences.map(differenceRow),
    !differences.length && note("ffd found no difference in what it could compare."),
    Object.entries(omitted).map(([kind, count]) => note(`${TITLES[kind] ?? kind}: ${format.number(count)} more not shown.`)),
    unknown.map((each) => note(`Not compared: ${subject(each)}: ${each.reason}`)),
    note(`ffd never compares: ${never_seen.join(", ")}.`));
}

/** Name an entry and its tasks, as in `numpy in load, fit`. @param {Api.Difference | Api.Unknown} entry */
function subject({ name, tasks = [], task_count = 0 }) {
  const shown = tasks.slice(0, SHOWN_TASKS_COUNT);
  if (!shown.length) return name;
  return `${name} in ${shown.join(", ")}${task_count > shown.length ? ` and ${format.number(task_count - shown.length)} more` : ""}`;
}

/** @param {Api.Difference} difference */
function differenceRow(difference) {
  const { kind, a, b, patch: lines, note: remark } = difference;
  return h("div", { class: "difference" },
    h("span", { class: "chip" }, TITLES[kind] ?? kind), h("b", {}, subject(difference)), " ",
    (a || b) && h("code", {}, `${a || "(none)"} → ${b || "(none)"}`),
    remark && h("span", { class: "muted" }, ` (${remark})`),
    lines && h("pre", { class: "source" }, lines.split("\n").map((line) => h("span", { class: TONES[line[0]] }, line))));
}
