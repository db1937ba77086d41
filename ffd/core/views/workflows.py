"""Views: state -> pages. Computed on demand, for live workflows and (loaded alone) for ended ones alike.

Called by the daemon's engine; shown by API, CLI and TUI. Never here: the shapes (pages), why something waits
(why), or any change of state.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Mapping
from typing import Any, get_args

import msgspec

from ffd.core import events as ev
from ffd.core.event_text import any_of, event_text, warning_text
from ffd.core.handlers.preconditions import no_task as no_task  # where others know it
from ffd.core.model import STATE_PRECEDENCE, TERMINAL, Approval, AttemptId, Item, Summary, Workflow
from ffd.core.pages import (
    RETRY_TASKS_COUNT,
    ApprovalPage,
    EventPage,
    ItemPage,
    RetryPage,
    RetryTaskPage,
    TaskPage,
    WorkflowPage,
)
from ffd.core.scheduler.pending_item import gang_text
from ffd.core.spec import JOINT, Spec
from ffd.core.state.apply import State
from ffd.core.workflow.expr_context import Values, foreach_values, output_values
from ffd.core.workflow.fanout import binding
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.core.workflow.retry_plan import not_ended, plan_retry
from ffd.core.workflow.spec_diff import diff_spec


def workflow_page(state: State, workflow: int, number: int = 0) -> WorkflowPage:
    """One workflow; `number`: the commit this state reflects."""
    live = state.workflows[workflow]
    return page_of(live.row, live.summary(), number)


def page_of(row: Workflow, summary: Summary, number: int = 0) -> WorkflowPage:
    """The page of a workflow whose tasks are summed up."""
    return WorkflowPage(
        id=row.id,
        handle=row.handle,
        name=row.name,
        project=row.project,
        state=row.state,
        verdict=row.verdict,
        priority=row.priority,
        by=row.by,
        round=row.round,
        description=summary.description,
        labels=row.labels,
        params=row.params,
        task_count=summary.task_count,
        counts=summary.counts,
        accepted_at_ms=row.accepted_at_ms,
        started_at_ms=row.started_at_ms,
        ended_at_ms=row.ended_at_ms,
        cause=row.cause,
        number=number,
    )


ORDERS: Mapping[str, Callable[[Workflow], Any]] = {
    "oldest": lambda row: row.id,
    "priority": lambda row: (-row.priority, row.id),
    "name": lambda row: (row.name, row.project, row.number),
    "project": lambda row: (row.project, row.name, row.number),
    "state": lambda row: (row.state, row.id),
}


def live_workflow_pages(
    state: State, keep: Callable[[Workflow], bool], order: str, skip: int, limit: int
) -> list[WorkflowPage]:
    """Of workflows in memory those that `keep` says, in one of ORDERS, behind the first `skip`."""
    rows = (live.row for live in state.workflows.values() if keep(live.row))
    found = heapq.nsmallest(skip + limit, rows, key=ORDERS[order])
    return [workflow_page(state, row.id) for row in found[skip:]]


def task_word(task: LiveTask, counts: dict[str, int]) -> str:
    """Its state in one word: while it is open, the most telling one among its items."""
    return task.row.state if task.row.state != "open" else next(state for state in STATE_PRECEDENCE if state in counts)


def task_pages(state: State, workflow: int, after: str = "", limit: int = 1000) -> list[TaskPage]:
    """In document order (finally tasks last), from the one after `after`."""
    live = state.workflows[workflow]
    start = live.dag.vertices[after].order + 1 if after in live.dag.vertices else 0
    return [_task_page(state, live, name) for name in live.dag.names[start : start + limit]]


def _task_page(state: State, live: LiveWorkflow, name: str) -> TaskPage:
    task, spec = live.tasks[name], live.dag.tasks[name]
    counts = task.counts()
    word = task_word(task, counts)
    one = task.items[0] if len(task.items) == 1 else None
    origins = [] if spec.cache is None else [item.origin for item in task.items if item.origin is not None]
    return TaskPage(
        workflow=live.row.handle,
        name=name,
        state=word,
        finally_=live.is_finally(name),
        item_count=len(task.items) if task.items else int(task.row.state != "succeeded"),
        fanout=spec.is_fanout,
        counts=counts,
        needs=tuple(need.task for need in spec.needs),
        replicas=spec.gang.replicas,
        attempt=one.number if one else 0,
        nodes=nodes_of(one) if one else (),
        reason=_short_reason(state, live, name, word),
        outputs=output_values(live, name) if task.row.state == "succeeded" else {},
        opened_at_ms=task.row.opened_at_ms,
        started_at_ms=_started_at_ms(task),
        ended_at_ms=task.row.ended_at_ms,
        cause=task.row.cause or (one.cause if one else None),
        warning=_first_warning(task),
        reused_from=origins[0].ref if origins else "",
        reused_count=len(origins),
        approval=_approval_page(task) if task.row.asked_at_ms >= 0 else None,
    )


def _approval_page(task: LiveTask) -> ApprovalPage:
    row = task.row
    given = row.approval or Approval("", 0)
    return ApprovalPage(
        approvers=task.vertex.spec.approve,
        asked_at_ms=row.asked_at_ms,
        by=given.by,
        at_ms=given.at_ms,
        reason=given.reason,
    )


def _first_warning(task: LiveTask) -> str:
    """Of the first item that has one, and how many more do."""
    if task.row.state != "succeeded":
        return ""
    warned = [item for item in task.items if item.warnings]
    more = f" (and {len(warned) - 1} more items)" if len(warned) > 1 else ""
    return warning_text(warned[0].warnings) + more if warned else ""


def _started_at_ms(task: LiveTask) -> int:
    """When its last attempt began to run, of a fan-out when the first could; 0 = never."""
    if len(task.items) != 1:
        return task.row.opened_at_ms if any(item.number for item in task.items) else 0
    item = task.items[0]
    if item.live:
        return item.live.running_at_ms
    return item.since_at_ms - item.ran_ms if item.ran_ms and item.state in TERMINAL else 0


def nodes_of(item: Item) -> tuple[str, ...]:
    """Where its attempt runs."""
    return tuple(dict.fromkeys(place.node for place in item.live.places)) if item.live else ()


def _short_reason(state: State, live: LiveWorkflow, name: str, word: str) -> str:
    """Why a task is not running, in one line; cheap: only what the queue already knows."""
    if word == "waiting":
        return waits_for(live, name)
    if word == "unapproved":
        return f"waits for the approval of {any_of(live.dag.tasks[name].approve)}"
    if word == "ready":
        if live.row.state == "suspended":
            return "the workflow is suspended"
        if state.lane_of(live, name).kind.shape.blocked_at == state.space.version:
            return f"waits for room: {gang_text(live.dag.tasks[name])}"
        return "in the queue"
    return ""


def waits_for(live: LiveWorkflow, name: str) -> str:
    """Which tasks one waits for that never opened; "" when for none."""
    if live.is_finally(name) and not live.row.finalizing:
        return "runs after everything else"
    left = [n.task for n in live.dag.tasks[name].needs if live.tasks[n.task].row.state not in TERMINAL]
    more = f" and {len(left) - 3} more" if len(left) > 3 else ""
    return f"waits for {', '.join(left[:3])}{more}" if left else ""


def item_pages(
    state: State,
    workflow: int,
    task: str,
    after: int = -1,
    limit: int = 1000,
    progress: dict[AttemptId, dict[str, Any]] | None = None,
) -> list[ItemPage]:
    """Items of one task in order, from the one after number `after`. `progress`: what running attempts told last."""
    live, spec = state.workflows[workflow], state.workflows[workflow].dag.tasks[task]
    items, is_due = live.tasks[task].items, live.tasks[task].is_due
    foreach = foreach_values(live, spec)
    return [
        ItemPage(
            workflow=live.row.handle,
            task=task,
            item=number,
            state="ready" if is_due(item) else item.state,
            attempt=item.number,
            user_failures=item.user_failures,
            infra_failures=item.infra_failures,
            nodes=nodes_of(item),
            since_at_ms=item.since_at_ms or live.tasks[task].row.opened_at_ms,
            ran_ms=item.ran_ms,
            retry_at_ms=item.retry_at_ms,
            outputs=item.outputs or (item.live.outputs if item.live else {}),
            progress=(progress or {}).get(AttemptId(workflow, task, number, item.number), {}),
            cause=item.cause,
            values=binding(spec, foreach, number),
            warning=warning_text(item.warnings),
            reused_from=item.origin.ref if item.origin else "",
        )
        for number, item in enumerate(items[after + 1 : after + 1 + limit], start=after + 1)
    ]


def retry_page(live: LiveWorkflow, mended: Spec | None = None, given: Mapping[str, Any] | None = None) -> RetryPage:
    """What `ffd retry` would run again. Refusal: it has not ended; a param without a value; there is nothing to do."""
    row = live.row
    if row.state not in TERMINAL:
        raise not_ended(row)
    change = diff_spec(live, mended, given or {}) if mended else None
    again = plan_retry(live, change)
    names, counts = again.names(), dict(again.partly)
    known, dag = live.tasks, change.dag if change else live.dag
    shown = [name for name in dag.names if name in names][:RETRY_TASKS_COUNT]
    pages = [
        RetryTaskPage(
            task=name, state=known[name].row.state, item_count=counts.get(name, 0), total_count=len(known[name].items)
        )
        if name in known
        else RetryTaskPage(task=name)
        for name in shown
    ]
    return RetryPage(
        workflow=row.handle,
        again=tuple(pages),
        again_count=len(names),
        kept_count=len(dag.names) - len(names),
        lost=again.lost[:RETRY_TASKS_COUNT],
    )


def attempt_ids(state: State, workflow: int, task: str, item: int) -> list[AttemptId]:
    """All attempts of one item so far, oldest first."""
    items = state.workflows[workflow].tasks[task].items
    last = items[item].number if 0 <= item < len(items) else 0
    return [AttemptId(workflow, task, item, number) for number in range(1, last + 1)]


def event_page(number: int, index: int, at_ms: int, event: ev.AnyEvent, handle: str = "") -> EventPage:
    """One event for people and programs. `handle` of its workflow, if known."""
    subject = ev.subject_of(event)
    fields = {} if isinstance(event, ev.SpecAdded) else _fields(event)
    return EventPage(
        number=number,
        index=index,
        at_ms=at_ms,
        kind=type(event).__name__,
        workflow=subject.workflow,
        handle=handle,
        task=subject.task,
        item=subject.item,
        attempt=subject.attempt,
        text=event_text(event),
        data=msgspec.to_builtins(fields) if fields else fields,
    )


_FIELDS = {
    kind: tuple(name for name in kind.__struct_fields__ if name not in ("attempt", "workflow", "task", "mended"))
    for kind in get_args(ev.AnyEvent)
}


def _fields(event: ev.AnyEvent) -> dict[str, Any]:
    return {name: getattr(event, name) for name in _FIELDS[type(event)]}


def has_cache(state: State, attempt: AttemptId) -> bool:
    """May others have the result of this attempt?"""
    found = state.current(attempt)
    if found is None:
        return False
    _, task, item, _ = found
    return task.vertex.spec.cache is not None and not item.has_inputs


def _workflows_around(live: LiveWorkflow, name: str) -> list[str]:
    """What names begin with in each of the workflows (`use`) that the task belongs to, outermost first. Its program
    knows them without."""
    found, start, rest = [], "", ""
    for part in name.split(JOINT)[:-1]:
        is_user = _uses_workflow(live, start + part)
        start, rest = start + part + JOINT, rest + part + JOINT
        if is_user:
            found.append(rest)
            rest = ""
    return found


def _uses_workflow(live: LiveWorkflow, name: str) -> bool:
    """Is it the name of such a task, or of one item of it: `train`, `train_0`?"""
    user = live.dag.tasks.get(name) or live.dag.tasks.get(name.rpartition("_")[0])
    return user is not None and user.is_workflow


def _is_passed_on(live: LiveWorkflow, start: str, param: str) -> bool:
    """Is it a param of a workflow that is used there: `train__lr`?"""
    parts = param.split(JOINT)
    return any(_uses_workflow(live, start + JOINT.join(parts[:count])) for count in range(1, len(parts)))


def _within(prefix: str, values: dict[str, Any]) -> dict[str, Any]:
    return {name.removeprefix(prefix): value for name, value in values.items() if name.startswith(prefix)}


def task_inputs(state: State, attempt: AttemptId) -> dict[str, Any]:
    """What an attempt may know, as the fields of the API's TaskInputs. Raises KeyError for one that is not current."""
    found = state.current(attempt)
    if found is None:
        raise KeyError(attempt.label())
    live, _, _, running = found
    spec = live.dag.tasks[attempt.task]
    seen = live.dag.main_names if live.is_finally(attempt.task) else tuple(need.task for need in spec.needs)
    outputs = {name: output_values(live, name) for name in seen if live.tasks[name].row.state == "succeeded"}
    params, start = live.row.params, ""
    for prefix in _workflows_around(live, attempt.task):
        outputs = {**outputs, **_within(prefix, outputs)}
        params, start = _within(prefix, params), start + prefix
    params = {name: value for name, value in params.items() if not _is_passed_on(live, start, name)}
    return {
        "workflow": live.row.id,
        "handle": live.row.handle,
        "project": live.row.project,
        "params": params,
        "outputs": outputs,
        "binding": Values(live, spec, attempt.item).binding(),
        "checkpoint": running.restored,
    }
