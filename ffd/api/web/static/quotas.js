// Add or change one quota of a tenant.

import { get, post, url } from "./api.js";
import { confirm, warn } from "./dialogs.js";
import { h } from "./dom.js";

const BOUNDS = /** @type {const} */ ([
  ["nominal", "Quota, such as 64 or 512Gi"],
  ["borrow_max", "May borrow (empty for no limit)"],
  ["lend_max", "May lend (empty for no limit)"],
]);

/** @param {Api.QuotaPage | undefined} quota The quota to change, or none to add one. @param {() => void} done */
export function editQuota(quota, done) {
  const tenant = h("input", { required: true, value: quota?.tenant });
  const resource = h("input", { required: true, value: quota?.resource ?? "gpus" });
  /** @type {Partial<Api.QuotaPage>} */
  const initial = quota ?? { borrow_max: 0 };
  const inputs = BOUNDS.map(([name]) => h("input", { required: name === "nominal", value: String(initial[name] ?? ""), autocomplete: "off" }));
  /** @type {(label: string, input: HTMLElement) => HTMLElement} */
  const field = (label, input) => h("label", { class: "field" }, label, input);
  let warnedKey = ""; // The key changes with each edit of the form.
  confirm({
    question: quota ? `Change the ${quota.resource} quota of ${quota.tenant}?` : "Add a quota?",
    verb: "Set quota",
    content: [
      !quota && [field("Tenant", tenant), field("Resource", resource)],
      BOUNDS.map(([, label], index) => field(label, inputs[index])),
      h("p", {}, "Running tasks above the new quota count as borrowing, and can be stopped when another tenant needs its own quota."),
    ],
    async act(key) {
      const [path, name] = [url`tenants/${tenant.value.trim()}/quota`, resource.value.trim()];
      if (name.startsWith("gpu-hours/")) throw new Error(`${name} is a budget. Set it with ffd quota set.`);
      if (!quota && (await hasQuota(path, name))) throw new Error(`${tenant.value} already has a ${name} quota. Click Change in its row.`);
      // Only the edited bounds are sent, so that someone else's change of another one stays.
      const edited = inputs.flatMap((input, index) =>
        (!quota || input.value !== input.defaultValue ? [[BOUNDS[index][0], input.value.trim() || null]] : []));
      if (!edited.length) return "Nothing was changed";
      const change = { quotas: { [name]: Object.fromEntries(edited) }, replace: false };
      if (warnedKey !== key) {
        /** @type {Api.QuotaPreview} */
        const preview = await post(`${path}:preview`, change, key);
        warnedKey = key;
        if (preview.warnings.length) throw new Error(`Nothing is changed yet, because ${preview.warnings.join("; ")}. To go ahead, click Set quota again.`);
      }
      /** @type {Api.QuotaList} */
      const { warnings } = await post(path, change, key, "PUT");
      return warn(`The ${name} quota of ${tenant.value} is set`, warnings);
    },
  }, done);
}

/** @param {string} path @param {string} resource */
async function hasQuota(path, resource) {
  /** @type {Api.QuotaList} */
  const { quotas } = await get(path, {});
  return quotas.some((each) => each.resource === resource && typeof each.nominal === "number");
}
