// The fields for a workflow's parameters. Each value travels as JSON text, so that a 64-bit seed keeps its digits.

import { parseJson } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";

/** @typedef {{type: string, enum?: unknown[], min?: number, max?: number, description?: string}} Declaration As in `core.spec.Param`. */
/** @typedef {{name: string, json: string, text: string}} Edit `text` is the value as `-p NAME=TEXT` takes it. */

const STRING_OR_PUNCTUATION = /"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]/g;

/** What each type's field must contain, and how its text becomes JSON. @type {Record<string, [string, (text: string) => string]>} */
const READERS = {
  string: ["text", JSON.stringify],
  secret: ["a secret's name", JSON.stringify],
  int: ["a whole number", (text) => String(BigInt(text.trim() || "empty"))],
  number: ["a number", checkedJson], // of a schedule, which does not say if it is an int
  float: ["a number", (text) => checkedJson(String(Number(text.trim() || "empty")))],
};

/** Return `text`, or throw if it is not one JSON value. @param {string} text */
function checkedJson(text) {
  JSON.parse(text);
  return text;
}

/**
 * Split a JSON object into the text of each member. For example, `{"a":[1.0]}` has the text `[1.0]` for `a`.
 * Parsing a member and writing it again would turn 1.0 into the integer 1, and move keys such as "10" to the front.
 */
function memberTexts(json = "{}") {
  /** @type {Map<string, string>} */
  const members = new Map();
  let [depth, name, start] = [0, "", 0]; // `start` is 0 until the member's value begins
  for (const { 0: token, index } of json.matchAll(STRING_OR_PUNCTUATION)) {
    if (depth === 1 && !start && token.startsWith('"')) name = JSON.parse(token);
    if (depth === 1 && token === ":") start = index + 1;
    if (depth === 1 && start && (token === "," || token === "}")) {
      members.set(name, json.slice(start, index).trim());
      start = 0;
    }
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
  }
  return members;
}

export class ParamForm {
  /** @param {Record<string, Declaration>} declarations @param {string} reply The JSON of a response that has the values in `params`. */
  constructor(declarations, reply) {
    const values = memberTexts(memberTexts(reply).get("params"));
    this.fields = Object.entries(declarations).map(([name, declaration]) => field(name, declaration, values.get(name) ?? "null"));
    this.elements = this.fields.map((each) => each.element);
  }

  /** Return the values that the user has changed. Throw an error that names a field if its text has the wrong type. */
  edits() {
    return this.fields.flatMap((each) => each.edit() ?? []);
  }
}

/** Write a request's body, with the edits as its `params`. @param {object} fields At least one. @param {Edit[]} edits */
export function bodyWith(fields, edits) {
  const params = edits.map(({ name, json }) => `${JSON.stringify(name)}:${json}`);
  return `{"params":{${params.join()}},${JSON.stringify(fields).slice(1)}`;
}

/** @param {string} name @param {Declaration} declaration @param {string} json The present value. */
function field(name, declaration, json) {
  const { type, min, max, description } = declaration;
  const control = controlFor(declaration, json);
  const isCheckbox = control instanceof HTMLInputElement && control.type === "checkbox";
  const read = () => (isCheckbox ? String(control.checked) : control.value);
  const original = read();
  const hint = [type, min !== undefined && `at least ${min}`, max !== undefined && `at most ${max}`, description].filter(Boolean).join(", ");
  const title = h("span", {}, h("b", { class: "verbatim" }, name), " ", h("small", {}, hint));
  return {
    element: isCheckbox ? h("label", { class: "check" }, control, title) : h("label", { class: "field" }, title, control),
    /** @returns {Edit | undefined} */
    edit() {
      if (read() === original) return undefined;
      if (control instanceof HTMLSelectElement) return { name, json: control.value, text: control.selectedOptions[0].textContent ?? "" };
      const [expected, toJson] = READERS[type] ?? ["JSON", checkedJson];
      try {
        return { name, json: toJson(read()), text: read() };
      } catch {
        throw new Error(`${name} must be ${expected}.`);
      }
    },
  };
}

/** @param {Declaration} declaration @param {string} json */
function controlFor({ type, enum: allowed = [] }, json) {
  const value = parseJson(json);
  const choices = type === "bool" && value === null ? [true, false] : allowed; // A checkbox would show null as false.
  if (choices.length) {
    const isCurrent = (/** @type {unknown} */ choice) => format.json(choice) === format.json(value);
    const all = choices.some(isCurrent) ? choices : [value, ...choices];
    return h("select", {}, all.map((choice) => h("option", { value: format.json(choice), selected: isCurrent(choice) }, format.value(choice))));
  }
  if (type === "bool") return h("input", { type: "checkbox", role: "switch", checked: value === true });
  const isScalar = Object.hasOwn(READERS, type);
  const text = isScalar ? format.value(value ?? "") : json;
  if (isScalar && !text.includes("\n")) return h("input", { value: text, autocomplete: "off", spellcheck: "false" });
  return h("textarea", { rows: 2, spellcheck: "false" }, text);
}
