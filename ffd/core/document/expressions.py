"""Checks every expression of a document: names, types, and where in a shell script it stands.

Called by `compile.py` last, when params and outputs of all tasks are known.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from ffd.core.document.diagnostics import Faults
from ffd.core.document.interpolation import Site
from ffd.core.document.limits import DocumentLimits
from ffd.core.expr import ExprError, Program, Scope, compile_expr, element_type, evaluate
from ffd.core.spec import Spec, Task

_WORD = re.compile(r"[A-Za-z0-9_./:=@%+,-]+", re.ASCII)
_ONE_WORD = ("int", "float", "bool")
Values = Mapping[str, tuple[object, ...]]  # by name: all that it can be


def check_expressions(spec: Spec, sites: list[Site], faults: Faults, limits: DocumentLimits) -> None:
    """Add a fault for each thing wrong with an expression, a warning where it would not do what is meant."""
    if not sites:
        return
    base = Scope.of_spec(spec)
    tasks = {task.name: task for task in (*spec.tasks, *spec.finally_tasks)}
    final = {task.name for task in spec.finally_tasks}
    enums = {f"params.{param.name}": param.enum for param in spec.params if param.enum}
    scopes: dict[tuple[str, bool], Scope] = {}
    for site in sites:
        if faults.is_full:
            return
        task = tasks[site.task]
        scope = scopes.get((site.task, site.once))
        if scope is None:
            is_final = site.task in final
            scope = base.for_task_once(is_final=is_final) if site.once else base.for_task(task, is_final=is_final)
            scopes[(site.task, site.once)] = scope
        try:
            program = compile_expr(site.source, scope, expect=site.expect, limits=limits.expressions)
        except ExprError as error:
            for problem in error.problems:
                faults.add(
                    site.path,
                    problem.message,
                    hint=problem.hint,
                    code="limit" if error.code == "limit" else "expression",
                    text=site.source,
                    template=site.template,
                    offset=max(problem.offset, 0),
                )
            continue
        if site.place:
            _check_place(site, program, task, base, enums, faults)
        _check_outputs(site, program, task, tasks, faults)
        if site.path[-1] == "when":
            _check_states(site, program, task, tasks, faults)
            _check_constant(site, program, faults)


def _check_states(site: Site, program: Program, task: Task, tasks: Mapping[str, Task], faults: Faults) -> None:
    """A condition on how a need ended, which the need has decided already: a clean-up that would never run."""
    words = {"success": "succeeded", "failed": "failed"}
    known = {f"tasks.{need.task}.state": need for need in task.needs if need.outcome in words}
    for value in program.inputs:
        need = known.get(value.name)
        if need is not None and (need.outcome == "failed" or not tasks[need.task].allow_failure):
            word = words[need.outcome]
            faults.add(
                site.path,
                f"`{value.name}` is always `{word}` here: else the task is skipped before this is looked at",
                hint=f"write needs: {{{need.task}: done}} to decide by how it ended",
                text=value.name,
                warning=True,
            )


def _check_outputs(site: Site, program: Program, task: Task, tasks: Mapping[str, Task], faults: Faults) -> None:
    """Outputs of a task that need not have succeeded when this one runs. Without them this one fails, too: so the mail
    about a failure is never sent."""
    outcomes = {need.task: need.outcome for need in task.needs}
    asked = program.names if site.path[-1] == "when" else (*program.names, task.when)
    for name in program.names:
        parent, _, rest = name.removeprefix("tasks.").partition(".")
        if not name.startswith("tasks.") or not rest.startswith(("outputs.", "artifacts.")) or parent == task.name:
            continue
        outcome = outcomes.get(parent, "done")  # `finally` runs after whatever became of the others
        if outcome == "success" and not tasks[parent].allow_failure:
            continue
        state = f"tasks.{parent}.state"
        if any(state in text or "run.state" in text for text in asked):
            continue
        how = {"failed": "has failed", "not-failed": "may have been skipped"}.get(outcome, "may have failed")
        faults.add(
            site.path,
            f"`{parent}` {how} when this is read, and then has no outputs: `{task.name}` would fail, too",
            hint="" if outcome == "failed" else f'ask first: {state} == "succeeded" ? ... : ...',
            text=name,
            warning=True,
        )


def _check_constant(site: Site, program: Program, faults: Faults) -> None:
    """A condition that names nothing is decided already: most often its braces are those of another engine."""
    if program.names:
        return
    try:
        is_true = evaluate(program, {})
    except ExprError as error:
        faults.add(site.path, f"this can never be evaluated: {error.message}", text=site.source, code="expression")
        return
    said = "true: it decides nothing" if is_true else "false: the task never runs"
    hint = "" if "{{" in site.source else "name what it depends on, such as params.x, or write a plain true or false"
    faults.add(site.path, f"this is always {said}", hint=hint, text=site.source, warning=True)


def _check_place(site: Site, program: Program, task: Task, base: Scope, enums: Values, faults: Faults) -> None:
    shown = "${{ " + program.source + " }}"
    if site.place in ("single", "literal heredoc"):
        quoted = "single quotes" if site.place == "single" else "a here-document with a quoted end word"
        faults.add(
            site.path,
            f"{shown} stands in {quoted}, where the shell replaces nothing: the task sees the name of a variable",
            hint="use double quotes" if site.place == "single" else "write the end word without quotes",
            text=site.source,
            template=site.template,
            warning=True,
        )
    elif site.place == "bare" and not _is_one_word(program, task, base, enums):
        faults.add(
            site.path,
            f"{shown} stands outside quotes: the shell splits it at blanks and expands `*`",
            hint='put it in double quotes: "' + shown + '"',
            text=site.source,
            template=site.template,
            warning=True,
        )


def _is_one_word(program: Program, task: Task, base: Scope, enums: Values) -> bool:
    """Known to be a single shell word whatever its value: a number, a bool, a state, fixed values without blanks."""
    if program.type in _ONE_WORD:
        return True
    if not program.only_slot or not program.inputs:
        return False
    name = program.inputs[0].name
    if name.startswith("run.") or name.endswith(".state") or (".artifacts." in name and name.endswith(".sha256")):
        return True
    fixed: Values = {**enums, **{f"matrix.{key}": values for key, values in task.matrix.items()}}
    if isinstance(task.foreach, tuple):
        fixed = {**fixed, "item": task.foreach}
    elif task.foreach is not None and name == "item":
        source = task.foreach.expressions[0]
        try:
            return element_type(compile_expr(source, base.for_task_once(), expect="list").type) in _ONE_WORD
        except ExprError:
            return True  # its own fault is enough
    values = fixed.get(name)
    return values is not None and all(isinstance(value, str) and _WORD.fullmatch(value) for value in values)
