"""Add the copies of sub-workflows whose lists have become known. See `_workflow.computed_copies`.

A sub-workflow with `foreach` gets one *copy* of its tasks for each element of the list. Its *join* is the task that
represents the whole sub-workflow and waits for all copies.
"""

from __future__ import annotations

from ffd.core import events as ev
from ffd.core._expr import ExprError
from ffd.core._handlers.step_context import StepContext
from ffd.core._queue.deferred_work import DeferredWork
from ffd.core._quota.teams import team_of
from ffd.core._workflow.computed_lists import ListEvaluator, used_directories
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import Cause

TASKS_PER_WORK_UNIT = 10  # rebuilding this many tasks of a graph costs one unit of the step's work budget


def add_copies(work: StepContext, live: LiveWorkflow, deferred: DeferredWork) -> None:
    """Add a copy of a sub-workflow for each element of a `foreach` list that is computed at run time.

    `deferred.lists` names the joins, which are the tasks that stand for these sub-workflows. An invalid list fails
    its join and adds nothing.
    """
    state = work.state
    room = state.team_items.room(team_of(live.row.project), state.limits.live_tasks_count)
    evaluator = ListEvaluator(live, used_directories(live), room)
    for join in tuple(deferred.lists):
        if work.budget <= len(evaluator.tasks):  # The new tasks use up this step's work limit. The other lists wait.
            break
        del deferred.lists[join]
        task = live.tasks[join]
        if task.row.state != "waiting" or task.unmet or live.is_aborted(join):
            continue
        work.budget -= 1
        try:
            evaluator.add(join)
        except ExprError as error:
            work.emit(ev.TaskEnded(live.row.id, join, "failed", Cause("expression", str(error))))
    if not evaluator.expansions:
        return
    work.emit(ev.CopiesAdded(live.row.id, evaluator.expansions, tuple(evaluator.tasks)))
    work.budget -= len(evaluator.tasks) + len(live.tasks) // TASKS_PER_WORK_UNIT
    if live.row.verdict:  # The workflow is being aborted, so repeat the abort to cover the new tasks.
        deferred.finalize_from = (0, 0)  # Start again at the first item of the first task.
