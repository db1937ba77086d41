// "New run from this": a form of the run's parameters or command. A dry run checks the changes before they start a run.

import { ApiError, getText, idempotencyKey, messageOf, parseJson, post, url } from "./api.js";
import { quoted } from "./command.js";
import { notices, report } from "./dialogs.js";
import { h, patch } from "./dom.js";
import { bodyWith, ParamForm } from "./param-form.js";
import { href } from "./router.js";
import { copyButton, facts, link, openDialog, toast } from "./widgets.js";

/** @param {Api.WorkflowPage} run */
export async function repeatRun(run) {
  const view = location.hash;
  try {
    const reply = await getText(url`workflows/${run.id}/source`, {});
    /** @type {Api.SourceReply} */
    const source = parseJson(reply);
    if (location.hash !== view || document.querySelector("dialog")) return; // The user has moved on, or clicked twice.
    openForm(run, new ParamForm(source.declared_params, reply), source.command);
  } catch (error) {
    report(`${run.handle} cannot be repeated here`, notices([messageOf(error)]));
  }
}

/** @param {Api.WorkflowPage} run @param {ParamForm} params @param {string} [command] That of a one-line job. */
function openForm(run, params, command = "") {
  const commandInput = h("textarea", { rows: 3, spellcheck: "false", required: true }, command);
  const original = commandInput.value; // The browser has normalized the line breaks.
  const newCommand = () => (commandInput.value === original ? "" : commandInput.value);
  const alone = command
    ? h("label", { class: "field" }, h("span", {}, h("b", {}, "Command"), " ", h("small", {}, "the job's code and options stay")), commandInput)
    : h("p", { class: "muted" }, "This run has no parameters.");
  const question = `New run from ${run.handle} (${run.project})`;
  const outcome = h("div", { role: "status" });
  const submit = h("button", { class: "primary" }, "Preview");
  /** @type {HTMLButtonElement} */
  const back = h("button", { type: "button", onclick: () => dialog.close() }, "Back");
  const form = h("form", {}, h("h2", {}, question),
    params.elements.length ? params.elements : alone,
    outcome, h("div", { class: "buttons" }, back, submit));
  const dialog = openDialog(question, form);
  /** The dry run of the values in the form, once there is one. @type {Api.SubmitResult | undefined} */
  let preview;
  let key = idempotencyKey(); // changes with the values, and stays the same after a lost response

  /** Make the dry run or, if the form's values have had one, start the run. */
  async function advance() {
    const sentKey = key;
    /** @type {import("./param-form.js").Edit[]} */
    let edits = [];
    submit.disabled = true;
    try {
      edits = params.edits();
      const body = bodyWith({ from_run: String(run.id), dry_run: !preview, command: newCommand() || undefined }, edits);
      if (preview) {
        const shown = preview.warnings;
        const started = await post("workflows", body, key);
        dialog.close();
        return showStarted(started, shown);
      }
      /** @type {Api.SubmitResult} */
      const result = await post("workflows", body);
      if (key !== sentKey) return; // The user has edited a value meanwhile.
      preview = result;
      patch(outcome, summary(result));
      patch(submit, "Start run");
    } catch (error) {
      const needsTerminal = error instanceof ApiError && error.field === "from_run" && error.status === 409;
      if (!dialog.open) toast(messageOf(error));
      patch(outcome, h("p", { class: "error" }, messageOf(error)), needsTerminal && commandFor(run, edits, newCommand()));
    } finally {
      submit.disabled = false;
    }
  }

  form.oninput = () => {
    [preview, key] = [undefined, idempotencyKey()];
    patch(outcome);
    patch(submit, "Preview");
  };
  form.onsubmit = (event) => {
    event.preventDefault();
    advance();
  };
  advance();
}

/** @param {Api.SubmitResult} result */
function summary({ repeat, warnings = [], unfit }) {
  return [
    facts([["Keeps", repeat?.kept?.join("; ")], ["Changes", repeat?.changed?.join("; ") || "nothing"]]),
    notices(unfit && !warnings.includes(unfit) ? [...warnings, unfit] : warnings),
    h("p", { class: "note" }, "The new run belongs to you, and counts toward your usage."),
  ];
}

/**
 * Show the command to which the user can add the option that a refusal names.
 * @param {Api.WorkflowPage} run @param {import("./param-form.js").Edit[]} edits @param {string} jobCommand The edited one, or "".
 */
function commandFor(run, edits, jobCommand) {
  const words = ["ffd", "submit", "--project", run.project, "--from", run.handle, ...edits.flatMap(({ name, text }) => ["-p", `${name}=${text}`])];
  const command = words.map(quoted).join(" ") + (jobCommand && ` -- ${jobCommand}`);
  return [h("p", { class: "note" }, "To add an option such as --here, use this command in a terminal:"), h("pre", {}, command), copyButton(command, "Copy command")];
}

/** Open a new run, or first report the warnings that the user has not seen. @param {Api.SubmitResult} result @param {string[]} [shown] */
export function showStarted({ workflow = 0, handle, warnings = [] }, shown = []) {
  const target = href(["runs", workflow]);
  const unseen = warnings.filter((text) => !shown.includes(text));
  if (unseen.length) report(`${handle} submitted`, link(target, `Open ${handle}`), notices(unseen));
  else location.assign(target);
}
