// The fields for a workflow's parameters. The daemon writes and reads each value as the text that `-p NAME=TEXT` takes.

import { h } from "./dom.js";

export class ParamForm {
  /** @param {Api.ParamField[]} fields */
  constructor(fields) {
    this.fields = fields.map(field);
    this.elements = this.fields.map((each) => each.element);
  }

  /** Return the texts that the user has changed, by name. @returns {Record<string, string>} */
  edits() {
    return Object.fromEntries(this.fields.filter(({ read, original }) => read() !== original).map(({ name, read }) => [name, read()]));
  }
}

/** @param {Api.ParamField} param */
function field(param) {
  const control = controlFor(param);
  const isCheckbox = control instanceof HTMLInputElement && control.type === "checkbox";
  const read = () => (isCheckbox ? String(control.checked) : control.value);
  const title = h("span", {}, h("b", { class: "verbatim" }, param.name), " ", h("small", {}, [param.type, param.about].filter(Boolean).join("; ")));
  const element = isCheckbox ? h("label", { class: "check" }, control, title) : h("label", { class: "field" }, title, control);
  return { name: param.name, element, read, original: read() }; // The browser has normalized the line breaks.
}

/** @param {Api.ParamField} param */
function controlFor({ type, text, choices }) {
  if (type === "bool" && text) return h("input", { type: "checkbox", role: "switch", checked: text === "true" });
  if (choices.length) {
    return h("select", {}, (choices.includes(text) ? choices : [text, ...choices]).map((value) => h("option", { value, selected: value === text }, value)));
  }
  if (["list", "map", "json"].includes(type) || /[\r\n]/.test(text)) return h("textarea", { rows: 2, spellcheck: "false" }, text);
  return h("input", { value: text, autocomplete: "off", spellcheck: "false" });
}
