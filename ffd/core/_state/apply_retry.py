"""Apply a manual retry, which reopens a finished workflow, for `_state.apply`.

Each manual retry starts a new, numbered *round*. `events.WorkflowReopened` explains the event's lists of tasks.
"""

from __future__ import annotations

from ffd.core import events as ev
from ffd.core._lifecycle import ITEM, TASK, WORKFLOW, advance
from ffd.core._quota.tenant_tree import ONE_WORKFLOW
from ffd.core._state import apply_restart
from ffd.core._state.apply_graph import replace_graph
from ffd.core._state.apply_numbers import (
    skips_of,
)
from ffd.core._state.persistence import PersistentState
from ffd.core._workflow.computed_copies import run_dag
from ffd.core._workflow.computed_lists import used_directories
from ffd.core._workflow.dag import Dag, dag_of
from ffd.core._workflow.live import LiveTask, LiveWorkflow
from ffd.core.model import (
    AttemptId,
    Task,
    Workflow,
)


def workflow_reopened(state: PersistentState, e: ev.WorkflowReopened, at_ms: int) -> None:
    """Start a manual retry: clear the workflow's result, reset the tasks that run again, and queue their items."""
    live = state._dirty_workflows[e.workflow] = state.workflows[e.workflow]
    live.row.state = advance(WORKFLOW, live.row.state, "WorkflowReopened", live.row.handle)
    state.tenancy.charge(live.tenant, ONE_WORKFLOW)
    row = live.row
    _begin_round(row, e, at_ms)
    since_round = row.round if e.notes_round else 0  # Events from older releases do not track rounds.
    # The graph changes if the retry brings a new definition (`mended`) or discards a sub-workflow's computed list.
    if e.mended:
        row.mended = e.mended
        row.params = e.params
        _replace_graph_for_retry(state, live, run_dag(dag_of(e.mended), e.expansions), since_round)
    elif len(e.expansions) != len(row.expansions):
        _replace_graph_for_retry(state, live, run_dag(Dag(live.dag.definition), e.expansions), since_round)
    _prepare_tasks(state, live, e, since_round, at_ms)
    for lane in state.ready_queue.lanes.values():
        if lane.project == live.tenant.path or not state.is_fair:
            state.ready_queue.discard(e.workflow, lane)  # stale entries from an earlier round must not become valid
    state._recount_dependencies(live)
    _rerun_items(state, live, e.items, at_ms)


def _begin_round(row: Workflow, e: ev.WorkflowReopened, at_ms: int) -> None:
    """Clear the previous round's result from a workflow's row, and record the retry's user, inputs and code."""
    row.round = e.round
    row.verdict = ""
    row.skip_finally = False
    row.finalizing = False
    row.suspensions = ()
    row.cause = e.cause
    row.summary = None
    row.started_at_ms = at_ms
    row.ended_at_ms = 0
    row.removed_at_ms = 0
    row.file_digests = e.file_digests
    row.given = e.given
    row.retried_by = e.by
    if e.code:
        row.code = e.code
        row.code_commit = e.code_commit
        row.base_dir = ""


def _prepare_tasks(
    state: PersistentState, live: LiveWorkflow, e: ev.WorkflowReopened, since_round: int, at_ms: int
) -> None:
    """Reset, flag or reopen each task that the event lists. `since_round` is the new round, or 0 for an old event."""
    for name in e.waiting:  # tasks that start over
        _reset_task(state, live, name, since_round, forgets=e.forgets)
    for name in e.continued:  # tasks whose successful items run again too
        _discard_results(state, live, name)
    for flag, names in (
        ("has_outdated_items", e.outdated_items),
        ("has_outdated_checkpoints", e.outdated_checkpoints),
        ("was_rejected", e.rejected),
        ("has_older_code", e.older_code),
    ):
        apply_restart.set_flag(state, live, flag, names)
    for name in e.asks:
        _reset_for_approval(state, live, name)
    reopened = [name for name, _ in e.items]
    for name in dict.fromkeys((*reopened, *e.later)):
        _reopen_task(state, live, name, at_ms)
    for name in e.later:  # tasks with too many items to list in `e.items`
        defer_item_retries(state, live, name)


def _rerun_items(state: PersistentState, live: LiveWorkflow, items: tuple[tuple[str, int], ...], at_ms: int) -> None:
    """Make failed or cancelled items ready again, and queue them. `items` holds (task name, item index) pairs."""
    ready: dict[str, list[int]] = {}
    for name, number in items:
        task = live.tasks[name]
        state._count_ended_item(task, task.items[number].state, -1)
        reopen_item(state, live, task, AttemptId(live.row.id, name, number, 0), at_ms)  # The attempt number is unused.
        ready.setdefault(name, []).append(number)
    for name, numbers in ready.items():
        state._queue(live, name, numbers)


def _replace_graph_for_retry(state: PersistentState, live: LiveWorkflow, dag: Dag, since_round: int) -> None:
    """Switch a workflow to the graph `dag` for a manual retry.

    A sub-workflow that fans out over a computed list has one copy of its tasks per value. Remember the run directories
    of the copies that `dag` lacks, so that later copies do not reuse them.

    `since_round` is the new round, or 0 if the event comes from a release that did not track rounds.
    """
    if dag.computed.templates or live.dag.computed.templates:
        kept = {copy.prefix for copy in dag.spec.subworkflows}
        live.row.removed_copies = {key: used for key, used in used_directories(live).items() if key not in kept}
    replace_graph(state, live, dag, since_round)


def _reset_task(state: PersistentState, live: LiveWorkflow, name: str, since_round: int, *, forgets: bool) -> None:
    """Discard a task's results and reset it to `waiting` for a manual retry. Attempt numbers do not restart.

    Args:
        since_round: The new round. Stored items from earlier rounds are ignored when the task is loaded. It is 0 if
            the event comes from a release that did not track rounds.
        forgets: Whether the task gets a new checkpoint directory.
    """
    old = live.tasks[name]
    # Only check that the lifecycle allows the reset. The new row is `waiting` by default.
    advance(TASK, old.row.state, "WorkflowReopened.waiting", f"{live.row.handle}/{name}")
    attempts = old.highest_attempt
    forgotten_count = attempts if forgets else old.row.forgotten_count
    skips = skips_of(state, live.row.id, old)
    row = Task(attempts_before=attempts, forgotten_count=forgotten_count, since_round=since_round, skips=skips)
    task = LiveTask(row, old.vertex)
    state._dirty_tasks[(live.row.id, name)] = task.row
    # A task without items counts as one item.
    state._count_live_items(live.row, 1 - max(1, len(old.items)))
    live.tasks[name] = task
    state._clear_lookup_cache()


def _discard_results(state: PersistentState, live: LiveWorkflow, name: str) -> None:
    """Discard the outputs of a task's successful items, so that a retry continues them from their checkpoints.

    The items are marked as cancelled, because a retry runs only failed and cancelled items.
    """
    task = live.tasks[name]
    task.row.is_continued = True
    task.row.has_outdated_items = False
    for number, item in enumerate(task.items):
        if item.state != "succeeded":
            continue
        item.state = advance(ITEM, item.state, "WorkflowReopened.continued", f"{live.row.handle}/{name}[{number}]")
        item.outputs = None
        item.warnings = None
        task.cancelled += 1
        state._dirty_items[(live.row.id, name, number)] = item


def _reset_for_approval(state: PersistentState, live: LiveWorkflow, name: str) -> None:
    """Reset a manually retried task to `waiting` so that it asks for approval again. Keep its results."""
    row = live.tasks[name].row
    row.state = advance(TASK, row.state, "WorkflowReopened.waiting", f"{live.row.handle}/{name}")
    row.ended_at_ms = 0
    row.cause = None
    state._dirty_tasks[(live.row.id, name)] = row


def defer_item_retries(state: PersistentState, live: LiveWorkflow, name: str) -> None:
    """Mark a task's failed and cancelled instances (items) for a rerun. They are requeued later, in batches."""
    task = live.tasks[name]
    task.row.again_round = live.row.round
    task.left = task.failed + task.cancelled
    task.failed = 0
    task.cancelled = 0
    state.deferred_work_for(live).retries.append((name, 0))  # Start at item 0.


def _reopen_task(state: PersistentState, live: LiveWorkflow, name: str, at_ms: int) -> None:
    """Make a finished task active again for a manual retry. Its successful instances (items) are kept."""
    task = live.tasks[name]
    row = task.row
    row.asked_at_ms = -1  # No approval has been requested.
    row.approval = None
    row.state = advance(TASK, row.state, "WorkflowReopened.open", f"{live.row.handle}/{name}")
    row.opened_at_ms = at_ms
    row.ended_at_ms = 0
    row.cause = None
    state._dirty_tasks[(live.row.id, name)] = row


def reopen_item(
    state: PersistentState,
    live: LiveWorkflow,
    task: LiveTask,
    attempt: AttemptId,
    at_ms: int,
    trigger: str = "WorkflowReopened",
) -> None:
    """Make a failed or cancelled task instance (item) ready to run again, and reset its failure counts.

    `attempt` identifies the item, and its attempt number is ignored. `trigger` names the event in the item's lifecycle.
    """
    item = task.items[attempt.item]
    item.state = advance(ITEM, item.state, trigger, f"{live.row.handle}/{attempt.task}[{attempt.item}]")
    item.user_failures = item.infra_failures = item.run_left_ms = 0
    item.user_failures_at_progress = item.infra_failures_at_progress = item.recoveries_count = 0
    item.last_progress = item.avoided = item.restarted_from = None
    item.attention = ()
    item.first_step = None
    item.since_at_ms = at_ms
    item.round = max(item.round, task.row.again_round)  # This round must not rerun the item a second time.
    state._dirty_items[(attempt.workflow, attempt.task, attempt.item)] = item
