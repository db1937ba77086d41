"""Replace the graph of a workflow, when copies of a sub-workflow are added or in a manual retry.

A sub-workflow that fans out has one *copy* of its tasks for each value in its list. If a task computes that list, the
copies are added while the workflow runs (see `_workflow.computed_copies`).
"""

from __future__ import annotations

from ffd.core import events as ev
from ffd.core._state.apply_restart import set_flag
from ffd.core._state.persistence import PersistentState
from ffd.core._workflow.computed_copies import grown_dag
from ffd.core._workflow.dag import Dag
from ffd.core._workflow.live import WAITING, LiveTask, LiveWorkflow
from ffd.core.model import Task, _Skip


def copies_added(state: PersistentState, e: ev.CopiesAdded, at_ms: int) -> None:
    """Add the tasks of the sub-workflows whose lists have just become known."""
    live = state._dirty_workflows[e.workflow] = state.workflows[e.workflow]
    replace_graph(state, live, grown_dag(live.dag, e.expansions), live.row.round)
    state._count_dependencies(live)
    for subworkflow in e.expansions:
        # Results that depend on an older code snapshot must not be cached. The new tasks inherit that restriction.
        if live.tasks[subworkflow].row.has_older_code:
            set_flag(state, live, "has_older_code", tuple(live.dag.inner_tasks(subworkflow)))


def replace_graph(state: PersistentState, live: LiveWorkflow, dag: Dag, since_round: int) -> None:
    """Switch the workflow to another graph. The caller must then count the dependencies again.

    Tasks that exist in both graphs keep their state. The highest attempt number of each removed task is saved.
    If the task is added again later, its attempt numbers continue from there, so attempt IDs stay unique.

    `since_round` is the workflow's current round, which starts at 1 and rises with each manual retry. A task that is
    added again ignores its stored items from earlier rounds. With 0, no item is ignored because of its round.
    """
    row = live.row
    old_tasks = live.tasks
    removed = dict(row.gone)
    item_count_change = 0
    for name, task in old_tasks.items():
        if name not in dag.vertices:
            removed[name] = task.highest_attempt
            item_count_change -= max(1, len(task.items))
    tasks: dict[str, LiveTask] = {}
    for name, vertex in dag.vertices.items():
        if name in old_tasks:
            tasks[name] = old_tasks[name]
            tasks[name].vertex = vertex
            continue
        attempts = removed.pop(name, None)
        task_row = WAITING
        if attempts is not None:
            task_row = _row_of_returning_task(state, row.id, attempts, since_round)
            state._dirty_tasks[(row.id, name)] = task_row
        tasks[name] = LiveTask(task_row, vertex, len(vertex.spec.needs))
        item_count_change += 1
    state._count_live_items(row, item_count_change)
    row.gone = removed
    row.expansions = dag.computed.expansions
    live.use_dag(dag)
    live.tasks = tasks
    live.critical_paths = []
    state._clear_lookup_cache()


def _row_of_returning_task(state: PersistentState, workflow: int, attempts: int, since_round: int) -> Task:
    """Build the row of a task that was removed after `attempts` attempts, and is added again in round `since_round`.

    The task continues its attempt numbers, but does not use the checkpoints of the earlier attempts.
    """
    row = Task(attempts_before=attempts, forgotten_count=attempts, since_round=since_round)
    if workflow < state.restored_below:  # It is no longer known which attempts the restore from a backup lost.
        row.skips = (_Skip(floor=attempts, last=0, exceptions={}, survivors=()),)
    return row
