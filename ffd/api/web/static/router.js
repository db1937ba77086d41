// The state of a view is in the URL's fragment, e.g. `#/runs/42/tasks/train?tab=logs&rank=1`.

/** @typedef {Record<string, string | number | boolean | undefined | readonly (string | number)[]>} Params */

/** Return the fragment's path as a list, such as `["runs", "42"]`. */
export function path() {
  const parts = location.hash.slice(1).split("?")[0].split("/").filter(Boolean);
  try {
    return parts.map(decodeURIComponent);
  } catch {
    return parts;
  }
}

export function query() {
  return new URLSearchParams(location.hash.replace(/^[^?]*/, ""));
}

/** @param {string} name */
export function param(name) {
  return query().get(name) ?? "";
}

/** Return a parameter that is a number and not negative, or undefined. @param {string} name */
export function numberParam(name) {
  return /^\d+(\.\d+)?$/.test(param(name)) ? Number(param(name)) : undefined;
}

/**
 * Return a query string with its `?`. An empty, false or undefined value removes the parameter from `base`.
 * @param {Params} params
 */
export function queryString(params, base = new URLSearchParams()) {
  for (const [name, value] of Object.entries(params)) {
    base.delete(name);
    if (value === "" || value === false || value === undefined) continue;
    for (const each of [value].flat()) base.append(name, String(each));
  }
  return String(base) && `?${base}`;
}

/** @param {(string | number)[]} parts @param {Params} [params] */
export function href(parts, params = {}) {
  return `#/${parts.map(encodeURIComponent).join("/")}${queryString(params)}`;
}

/** Link to the current view with some parameters changed. @param {Params} changes */
export function hrefWith(changes) {
  return href(path()) + queryString(changes, query());
}

/** Link to what the daemon calls `llm.3`, `llm.3/train` or `42/train[0]`. @param {string} ref @param {Params} [params] */
export function refHref(ref, params = {}) {
  const [, run, task, item] = /^([^/]*)(?:\/([^[]+)(?:\[(\d+)\])?)?/.exec(ref) ?? [];
  return task ? href(["runs", run, "tasks", task], { item, ...params }) : href(["runs", run], params);
}

/** Open the current view with some parameters changed. @param {Params} changes */
export function go(changes) {
  location.hash = hrefWith(changes);
}

/** Build the current view anew, and close its dialogs. */
export function reopen() {
  dispatchEvent(new HashChangeEvent("hashchange"));
}

/** Record a change that the view applies itself, without a history entry. @param {Params} changes */
export function remember(changes, parts = path()) {
  history.replaceState(null, "", href(parts) + queryString(changes, query()));
}
