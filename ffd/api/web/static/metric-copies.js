// Find the metrics that only repeat another one. `ffd/core/metric_names.py` has the same rule, and explains it.

const MAX_DIRECTORIES = 8;

/** Return the name with and without each of its numbered directories. @param {string} name @returns {string[]} */
function plainNames(name) {
  const [directory, ...rest] = name.split("/");
  if (!rest.length || rest.length > MAX_DIRECTORIES) return [name];
  const shorter = plainNames(rest.join("/"));
  const whole = shorter.map((plain) => `${directory}/${plain}`);
  return /\d/.test(directory) ? [...whole, ...shorter] : whole;
}

/** Map each name such as `reward` to the names such as `PPO_1/reward`, if it has any. @param {string[]} names */
export function prefixedNames(names) {
  /** @type {Map<string, string[]>} */
  const sources = new Map(names.map((name) => [name, []]));
  for (const name of names) {
    for (const plain of new Set(plainNames(name))) if (plain !== name) sources.get(plain)?.push(name);
  }
  return new Map([...sources].filter(([, found]) => found.length));
}

/** Return the names that are redundant in every item that has them. @param {Map<string, unknown>[]} items */
export function redundantMetrics(items) {
  const redundant = new Set(items.flatMap((values) => [...values.keys()]));
  for (const values of items) {
    const copies = new Set();
    for (const [plain, found] of prefixedNames([...values.keys()])) {
      if (found.length === 1 && values.get(found[0]) === values.get(plain)) copies.add(found[0]);
    }
    for (const name of values.keys()) if (!copies.has(name)) redundant.delete(name);
  }
  return redundant;
}

/** @param {Record<string, unknown>} values The last values of one item. */
export function withoutCopies(values = {}) {
  const entries = Object.entries(values);
  const copies = redundantMetrics([new Map(entries)]);
  return Object.fromEntries(entries.filter(([name]) => !copies.has(name)));
}
