// Show the files from which a run or a schedule was submitted.

import { get, parseJson, poll, url } from "./api.js";
import { h, patch } from "./dom.js";
import * as format from "./format.js";
import { card, note } from "./widgets.js";

/** @param {AbortSignal} signal @param {Api.WorkflowPage} run */
export function sourcePanel(signal, run) {
  const content = h("div");
  const { errors } = poll(signal, async () => {
    /** @type {Api.SourceReply} */
    const files = await get(url`workflows/${run.id}/source`, {}, signal);
    patch(content, files.is_python && note("This is the graph that the Python function built. ffd code get restores the Python files."), fileCards(files));
    return Infinity;
  });
  return h("div", {}, errors, content);
}

/** Show a workflow file, and then its sub-workflow files. @param {Pick<Api.ScheduleFiles, "filename" | "source" | "documents"> & {is_python?: boolean}} files */
export function fileCards({ filename, source, documents = {}, is_python = /\.py(:\w+)?$/.test(filename) }) {
  return [[filename, is_python ? graphText(source) : source], ...Object.entries(documents)].map(([name, text]) => card(name, h("pre", { class: "source", tabindex: 0 }, text)));
}

/** Convert the graph of a Python workflow to YAML, because the stored JSON is mostly blank lines. @param {string} source */
function graphText(source) {
  try {
    return yamlLines(parseJson(source)).join("\n");
  } catch {
    return source; // A client can give a Python file's name to any text.
  }
}

/** Write a map as YAML. Lists and other values keep JSON's syntax, which YAML accepts. @param {object} map @returns {string[]} */
function yamlLines(map) {
  return Object.entries(map).flatMap(([name, value]) => {
    const key = /^[A-Za-z_][\w.-]*$/.test(name) ? name : JSON.stringify(name);
    const isMap = value?.constructor === Object && Object.keys(value).length > 0;
    return isMap ? [`${key}:`, ...yamlLines(value).map((line) => `  ${line}`)] : [`${key}: ${format.json(value)}`];
  });
}
