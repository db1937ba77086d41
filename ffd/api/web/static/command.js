// Show a task's program with an item's values. Only plain names are replaced, because the page evaluates no expressions:
//
//   train.py --lr ${{ matrix.lr }} --seed ${{ params.seed + 1 }}   →   train.py --lr 0.1 --seed ${{ params.seed + 1 }}

import * as format from "./format.js";

/**
 * The fields of `core.spec.Task` that describe its program. `parts` alternates between literals and expressions.
 * @typedef {{name: string, script?: string, bindings?: Record<string, string>, argv?: (string | {parts: string[]})[],
 *   function?: string}} Program
 */

/** @param {Program} program @param {Record<string, unknown>} scope The values of `params`, `matrix` and `item`. */
export function commandText({ script, bindings = {}, argv = [], function: called }, scope) {
  /** @param {string} expression @param {(text: string) => string} escape */
  function fill(expression, escape = String) {
    const value = expression.trim().split(".").reduce(
      (/** @type {any} */ found, name) => (found && Object.hasOwn(found, name) ? format.exact(found)[name] : undefined), scope);
    return value === undefined ? `\${{ ${expression} }}` : escape(format.value(value));
  }
  if (!script) {
    const words = argv.map((word) => (typeof word === "string" ? word : word.parts.map((part, index) => (index % 2 ? fill(part) : part)).join("")));
    return called ?? words.map(quoted).join(" ");
  }
  // A value that the shell would interpret stays in its variable, as it does when the task runs.
  const assignments = new Set();
  const text = script.replace(/\$\{(FFD_EXPR_\d+)\}/g, (reference, name, offset) => (name in bindings ? fill(bindings[name], (value) => {
    if (quoted(value) === value) return value;
    assignments.add(`${name}=${quoted(value)}`);
    return script[offset - 1] === '"' ? reference : `\${${name}+"$${name}"}`;
  }) : reference));
  return [...assignments, text.trimEnd()].join("\n");
}

/** Quote a word for a shell, if necessary. @param {string} word */
export function quoted(word) {
  return /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
