"""Plan a manual retry: decide which tasks of a finished workflow run again and which keep their results.

The first matching case applies:

1. If main tasks failed or were cancelled, rerun them, their downstream tasks and all `finally` tasks.
2. If `finally` tasks failed or were cancelled, rerun them and their downstream `finally` tasks.
3. Cases 1 and 2 ignore failed tasks with `allow_failure`. If only such tasks failed, rerun them by the same rules.
4. If the workflow was cancelled just as it ended, rerun all `finally` tasks.

A task therefore never keeps a result if an upstream task runs again. A partly failed fan-out reruns only its
unsuccessful items, unless an upstream task runs again. Tasks that are changed by an updated workflow file are treated
like failed tasks (see `spec_diff`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from ffd.core.model import Workflow
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.core.workflow.spec_diff import SpecDiff
from ffd.errors import Refusal

MISSING_INPUT_CAUSES: Final = ("input", "expression")  # failure causes that can result from a missing upstream output


class RetryPlan(msgspec.Struct, frozen=True):
    """The tasks that a manual retry runs again.

    Attributes:
        waiting: The tasks that rerun in full, and any new tasks.
        partly: The tasks that rerun only their unsuccessful instances, each with the number of those instances.
        lost: The tasks whose successful results are discarded only because the workflow file changed.
    """

    waiting: tuple[str, ...] = ()
    partly: tuple[tuple[str, int], ...] = ()
    lost: tuple[str, ...] = ()

    def names(self) -> dict[str, None]:
        """Return the names of all tasks to rerun, in a deterministic order."""
        return dict.fromkeys((*self.waiting, *(name for name, _ in self.partly)))


def plan_retry(live: LiveWorkflow, diff: SpecDiff | None = None) -> RetryPlan:
    """Plan the retry of a finished workflow. `diff` describes the changes in an updated workflow file.

    Raise `Refusal` with the code `conflict` if the workflow succeeded and no task needs to run again.
    """
    plan = _build_plan(live, diff.dag, diff.changed) if diff else _build_plan(live, live.dag, frozenset())
    if live.row.state == "succeeded" and not plan.names():
        message = f"{live.row.handle} succeeded: there is nothing to retry"
        raise Refusal(message, code="conflict", hint="to rerun the whole workflow, submit it again")
    if diff is None:
        return plan
    reset_anyway = _build_plan(live, live.dag, frozenset()).waiting
    dropped = (name for name in (*plan.waiting, *diff.gone) if name in live.tasks and name not in reset_anyway)
    lost = tuple(name for name in dropped if _has_results(live.tasks[name]))
    return RetryPlan(plan.waiting, plan.partly, lost)


def _has_results(task: LiveTask) -> bool:
    return task.row.state == "succeeded" or any(item.state == "succeeded" for item in task.items)


def _build_plan(live: LiveWorkflow, dag: Dag, changed: frozenset[str]) -> RetryPlan:
    """Select the tasks of `dag` to rerun in a manual retry.

    `changed` names the tasks that an updated workflow file adds or modifies. They always rerun in full.
    """
    states = {name: "changed" if name in changed else live.tasks[name].row.state for name in dag.names}
    candidates = [name for name, state in states.items() if state in ("failed", "cancelled", "changed")]
    required = [name for name in candidates if states[name] != "failed" or not dag.is_failure_allowed(name)]
    roots = required or candidates
    if not roots:
        return RetryPlan() if live.row.state == "succeeded" else RetryPlan(dag.finally_names)
    main = [name for name in roots if not dag.vertices[name].is_final]
    rerun = dict.fromkeys(main or roots)
    for name in tuple(rerun):
        if states[name] == "failed":
            rerun.update(dict.fromkeys(_failed_producers(live, dag, name)))
    _add_downstream(dag, rerun)
    if main:
        rerun.update(dict.fromkeys(dag.finally_names))
    waiting: list[str] = []
    partly: list[tuple[str, int]] = []
    for name in filter(rerun.__contains__, dag.names):
        is_downstream = any(need.task in rerun for need in dag.tasks[name].needs) or (
            main and dag.vertices[name].is_final
        )
        items = () if is_downstream or name in changed else live.tasks[name].items
        if items and live.tasks[name].failed + live.tasks[name].cancelled:
            partly.append((name, live.tasks[name].failed + live.tasks[name].cancelled))
        else:
            waiting.append(name)
    return RetryPlan(tuple(waiting), tuple(partly))


def _failed_producers(live: LiveWorkflow, dag: Dag, name: str) -> Iterable[str]:
    """Return the failed upstream tasks whose missing outputs may have caused this task to fail.

    A manual retry must rerun them even if they have `allow_failure`. Otherwise, the outputs would still be missing and
    this task would fail again.
    """
    cause = live.tasks[name].row.cause
    if cause is None or cause.kind not in MISSING_INPUT_CAUSES:
        return ()
    return [need.task for need in dag.tasks[name].needs if live.tasks[need.task].row.state == "failed"]


def _add_downstream(dag: Dag, rerun: dict[str, None]) -> None:
    stack = list(rerun)
    while stack:
        children = [child for child, _ in dag.vertices[stack.pop()].children if child not in rerun]
        rerun.update(dict.fromkeys(children))
        stack.extend(children)


# --------------------------------------------------------------------------------------------------------------- errors


def not_finished_error(row: Workflow) -> Refusal:
    return Refusal(f"{row.handle} is {row.state}: only a finished workflow can be retried", code="conflict")


def discarded_results_error(row: Workflow, lost: Sequence[str]) -> Refusal:
    """Build the error for a retry whose updated workflow file would discard successful results."""
    more = f" and {len(lost) - 10} more" if len(lost) > 10 else ""
    return Refusal(
        f"{row.handle}: the updated workflow file would discard the results of {', '.join(lost[:10])}{more}",
        code="conflict",
        field="may_lose",
        hint="repeat the `ffd retry` command with --yes, or leave these tasks unchanged",
    )
