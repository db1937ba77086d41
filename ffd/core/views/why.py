"""The answer of `ffd why`: why a workflow, a task or an item waits, or why it ended as it did; and what-ifs.

Called by the daemon's engine; shown by API, CLI and TUI. Never here: the checks themselves (schedule.explain), or what
is tried for a what-if (schedule.whatif).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Literal

from msgspec.structs import replace

from ffd.core.event_text import any_of
from ffd.core.explain.checks import Found, examine
from ffd.core.explain.what_if import MADE_UP, helpful, parse_changes, try_changes
from ffd.core.model import STATE_PRECEDENCE, TERMINAL, Cause, Item, Workflow
from ffd.core.pages import Check, Explain, HolderPage, WaitPage, WhatIfPage
from ffd.core.scheduler.end_times import FOREVER_MS
from ffd.core.scheduler.pending_item import Subject, Visibility, in_text, label, subject_of
from ffd.core.spec import Need
from ffd.core.state.apply import State
from ffd.core.text import counted, some
from ffd.core.views.workflows import nodes_of, task_word, waits_for
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.errors import Refusal

TASKS_EXAMINED_COUNT = 12  # of a workflow; of the others only how many wait is told
MUST = {"success": "succeed", "not-failed": "not fail", "failed": "fail", "done": "end"}
HELD = ("quota", "space", "preemption", "reservation")  # reasons that come from what others hold
WORDS = {"declared": "declared", "learnt": "learnt from earlier attempts", "stopping": "it is being stopped", "": ""}


def explain(
    state: State,
    workflow: int,
    task: str,
    item: int,
    now_ms: int,
    projects: frozenset[str] | None = None,
    what_if: Sequence[str] = (),
) -> Explain:
    """Why it waits, or why it ended as it did. `task` "": of the workflow; `item` -1: the most telling one. `projects`:
    what the reader may see, None = everything. Refusal (field `what_if`): not a change, or nothing that waits."""
    live = state.workflows[workflow]
    sight = Visibility(state, projects, live.row.project)
    if not task:
        name = _first_ready(live) if what_if else ""
        if not name:
            _refuse_what_if(what_if, live.row.handle, live.row.state)
            return _explain_workflow(state, live, sight, now_ms)
        task = name
    live_task = live.tasks[task]
    if not live_task.items or live_task.lacks_approval or (item < 0 and live_task.row.state == "succeeded"):
        _refuse_what_if(what_if, f"{live.row.handle}/{task}", live_task.row.state)
        return _explain_whole(live, task, live_task)
    number = item if item >= 0 else _telling_item(live_task)
    return _explain_item(state, live, task, number, sight, now_ms, what_if)


def _refuse_what_if(what_if: Sequence[str], subject: str, state: str) -> None:
    if what_if:
        hint = "ask about a task that is ready"
        raise Refusal(
            f"{subject} is {state}: what-ifs are for what is in the queue", code="conflict", field="what_if", hint=hint
        )


# ------------------------------------------------------------------------------------------------------- of a workflow


def _explain_workflow(state: State, live: LiveWorkflow, sight: Visibility, now_ms: int) -> Explain:
    row = live.row
    if row.state in TERMINAL:
        allowed = [name for name, task in live.tasks.items() if task.end == "allowed"]
        despite = f"; {some(allowed)} failed, which is allowed" if allowed else ""
        return Explain(
            subject=row.handle,
            state=row.state,
            headline=_ended(row.state, row.cause) + despite,
            cause=row.cause,
            tail=row.cause.tail if row.cause else "",
        )
    counts = {name: task.counts() for name, task in live.tasks.items()}
    groups = tuple(_groups(state, live, counts, sight, now_ms))
    for word in ("unapproved", "ready", "backoff", "running", "launching", "stopping", "waiting"):
        name = next((name for name, found in counts.items() if word in found), "")
        if name:
            found = explain(state, row.id, name, -1, now_ms, sight.projects)
            headline = _of_all(row) or f"{found.subject.removeprefix(f'{row.handle}/')}: {found.headline}"
            return replace(found, headline=headline, subject=row.handle, state=row.state, groups=groups)
    return Explain(subject=row.handle, state=row.state, headline=row.state, groups=groups)


def _of_all(row: Workflow) -> str:
    """What holds for all of its tasks, and so says more than one of them; "" when nothing does."""
    if row.verdict == "failed":
        return f"will fail{_because(row.cause)}"
    if row.verdict:
        return f"being {_ended(row.verdict, row.cause)}"
    return "nothing new starts until `ffd resume`" if row.state == "suspended" else ""


def _groups(
    state: State, live: LiveWorkflow, counts: dict[str, dict[str, int]], sight: Visibility, now_ms: int
) -> Iterator[WaitPage]:
    """What its tasks wait for: those in the queue each with its reason, the others by what they wait for."""
    more_tasks = more_items = 0
    examined = 0
    for name, found in counts.items():
        if "ready" not in found:
            continue
        if examined >= TASKS_EXAMINED_COUNT:
            more_tasks, more_items = more_tasks + 1, more_items + found["ready"]
            continue
        examined += 1
        yield from _ready_groups(state, live, name, found["ready"], sight, now_ms)
    if more_tasks:
        detail = f"{counted(more_tasks, 'more task')} in the queue"
        yield WaitPage(task="", item_count=more_items, reason="ready", detail=detail)
    for name, found in counts.items():
        if "unapproved" in found:
            approvers = any_of(live.dag.tasks[name].approve)
            detail = f"{name} waits for the approval of {approvers}"
            yield WaitPage(task=name, item_count=found["unapproved"], reason="approval", detail=detail)
    for word, why in (("backoff", "for the next attempt"), ("waiting", "for other tasks")):
        names = [name for name, found in counts.items() if word in found]
        if names:
            items = sum(counts[name][word] for name in names)
            task = names[0] if len(names) == 1 else ""
            detail = f"{some(names)} {'wait' if len(names) > 1 else 'waits'} {why}"
            if task and word == "waiting":
                detail = waits_for(live, task) or detail
            yield WaitPage(task=task, item_count=items, reason="needs" if word == "waiting" else word, detail=detail)


def _ready_groups(
    state: State, live: LiveWorkflow, name: str, ready_count: int, sight: Visibility, now_ms: int
) -> Iterator[WaitPage]:
    """Ready items that may be scheduled, and those behind `max_parallel`: each by the first of them."""
    items = live.tasks[name].items
    for holds in (True, False):
        numbers = (n for n, item in enumerate(items) if item.state == "ready" and live.holds_place(name, n) is holds)
        first = next(numbers, None)
        if first is None:
            continue
        count = 1 + sum(1 for _ in numbers) if live.is_bounded(name) else ready_count
        found = examine(state, subject_of(state, live, name, first), sight, now_ms)
        check = found.check(found.reason)
        detail = check.detail if check else "starts in a moment"
        yield WaitPage(task=name, item_count=count, reason=found.reason or "ready", detail=detail)


def _first_ready(live: LiveWorkflow) -> str:
    return next((name for name, task in live.tasks.items() if "ready" in task.counts()), "")


# ------------------------------------------------------------------------------------------------- of a task, an item


def _explain_whole(live: LiveWorkflow, name: str, task: LiveTask) -> Explain:
    """Of a task that never opened, or all of whose items succeeded."""
    subject, cause = f"{live.row.handle}/{name}", task.row.cause
    if task.row.state == "unapproved":
        return _explain_unapproved(subject, task)
    if task.row.state != "waiting":
        headline = _ended(task.row.state, cause)
        if not task.items and not cause:
            is_workflow = live.dag.tasks[name].is_workflow
            headline += ": so did its workflow" if is_workflow else ": the list it runs over is empty"
        elif len(task.items) > 1 and task.row.state == "succeeded":
            headline += f": all {len(task.items)} items"
        origins = [item.origin.ref for item in task.items if item.origin is not None]
        if origins and len(task.items) > 1:
            headline += f", {len(origins)} of them with results of {some(origins)}"
        elif origins:
            headline += _with_result_of(origins[0])
        hints = tuple(_beside_skipped(live, name)) if cause and cause.kind == "need" else ()
        return Explain(subject=subject, state=task.row.state, headline=headline, cause=cause, hints=hints)
    checks = tuple(_need_check(need, live.tasks[need.task]) for need in live.dag.tasks[name].needs)
    return Explain(subject=subject, state="waiting", headline=waits_for(live, name), checks=checks, reason="needs")


def _explain_unapproved(subject: str, task: LiveTask) -> Explain:
    headline = f"it waits for the approval of {any_of(task.vertex.spec.approve)}"
    hints = (f"one of them, or an administrator, runs `ffd approve {subject}`", "`--reject` fails it")
    return Explain(subject=subject, state="unapproved", headline=headline, hints=hints, reason="approval")


def _beside_skipped(live: LiveWorkflow, name: str) -> Iterator[str]:
    """What to write so that an optional step does not take the tasks behind it along."""
    for need in live.dag.tasks[name].needs:
        if need.outcome == "success" and live.tasks[need.task].end == "skipped":
            yield f"`needs: {{{need.task}: not-failed}}` runs it also when {need.task} is skipped"


def _need_check(need: Need, parent: LiveTask) -> Check:
    verdict: Literal["pass", "wait"] = "pass" if parent.row.state in TERMINAL else "wait"
    detail = f"it must {MUST[need.outcome]}, and is {task_word(parent, parent.counts())}"
    return Check(name=f"needs {need.task}", verdict=verdict, detail=detail)


def _telling_item(task: LiveTask) -> int:
    """What waits comes first: that is what is asked about."""
    for word in ("ready", "backoff", "failed", *STATE_PRECEDENCE):
        for number, item in enumerate(task.items):
            if item.state == word:
                return number
    return 0


def _explain_item(
    state: State, live: LiveWorkflow, name: str, number: int, sight: Visibility, now_ms: int, what_if: Sequence[str]
) -> Explain:
    item, subject = live.tasks[name].items[number], label(live, name, number)
    cause = item.cause or (item.live.stop_cause if item.live else None)
    if live.tasks[name].is_due(item):
        _refuse_what_if(what_if, subject, item.state)
        return Explain(subject=subject, state="ready", headline="a retry runs it again: its turn comes in a moment")
    if item.state != "ready":
        _refuse_what_if(what_if, subject, item.state)
        headline = _not_ready(item, cause, now_ms)
        return Explain(
            subject=subject, state=item.state, headline=headline, cause=cause, tail=cause.tail if cause else ""
        )
    it = subject_of(state, live, name, number)
    asked = parse_changes(state, it, what_if) if what_if else None
    found = examine(state, it, sight, now_ms)
    if asked is not None:
        what_ifs: tuple[WhatIfPage, ...] = (try_changes(state, it, asked, sight, now_ms),)
    else:
        what_ifs = helpful(state, it, found, now_ms)
    return _waiting_page(state, it, found, what_ifs, sight, now_ms, cause)


def _waiting_page(
    state: State,
    it: Subject,
    found: Found,
    what_ifs: tuple[WhatIfPage, ...],
    sight: Visibility,
    now_ms: int,
    cause: Cause | None,
) -> Explain:
    check = found.check(found.reason)
    start_ms = found.reservation.start_at_ms if found.reservation else FOREVER_MS
    is_blocked = check is not None and check.verdict == "wait" and found.reason in HELD
    holders = found.holders if is_blocked else ()
    return Explain(
        subject=label(it.live, it.name, it.number),
        state="ready",
        headline=check.detail if check else "nothing blocks it: it starts in a moment",
        checks=found.checks,
        position=found.ahead.position if found.ahead else 0,
        hints=tuple(_hints(what_ifs, holders, sight, now_ms)),
        cause=cause,
        tail=cause.tail if cause else "",
        reason=found.reason,
        start_at_ms=start_ms if start_ms < FOREVER_MS else 0,
        holders=holders,
        what_ifs=what_ifs,
    )


def _hints(
    what_ifs: tuple[WhatIfPage, ...], holders: tuple[HolderPage, ...], sight: Visibility, now_ms: int
) -> Iterator[str]:
    """What would start it now, as was tried; and who holds what it lacks."""
    for page in what_ifs:
        if page.outcome == "starts":
            yield f"would start now with {' and '.join(page.changes)}{_where(page)}"
        elif page.outcome == "waits":
            when = f"; expected start {in_text(page.start_at_ms, now_ms)}" if page.start_at_ms else ""
            yield f"with {' and '.join(page.changes)} it still waits ({page.check or 'order'}): {page.detail}{when}"
        else:
            yield f"with {' and '.join(page.changes)} it cannot be told: {page.detail}"
    for holder in holders:
        yield _holder_text(holder, sight, now_ms)


def _where(page: WhatIfPage) -> str:
    """On which nodes that are there; those of the what-if have no name."""
    nodes = [name for name in page.nodes if not name.startswith(MADE_UP)]
    return f", on {some(nodes)}" if nodes else ""


def _holder_text(holder: HolderPage, sight: Visibility, now_ms: int) -> str:
    if not holder.workflow:
        whose = "more" if sight.is_full else "of other tenants"
        use = "uses" if holder.gang_count == 1 else "use"
        return f"{counted(holder.gang_count, 'gang')} {whose} {use} what it needs"
    item = f"[{holder.item}]" if holder.item >= 0 else ""
    ends = "no estimate yet of when it ends"
    if holder.ends_at_ms:
        ends = f"should end {in_text(holder.ends_at_ms, now_ms)} ({WORDS[holder.basis]})"
    where = f" on {some(list(holder.nodes))}" if holder.nodes else ""
    whose = sight.whose(holder.project)
    return f"{holder.workflow}/{holder.task}{item}{whose} uses what it needs{where}: {ends}"


def _not_ready(item: Item, cause: Cause | None, now_ms: int) -> str:
    if item.state == "backoff":
        seconds = max(0, item.retry_at_ms - now_ms) / 1000
        return f"attempt {item.number} failed{_because(cause)}; the next starts in {seconds:.1f} s"
    if item.state in TERMINAL:
        return _ended(item.state, cause) + (_with_result_of(item.origin.ref) if item.origin else "")
    return f"{item.state} on {', '.join(nodes_of(item))}" + (_because(cause) if item.state == "stopping" else "")


def _with_result_of(ref: str) -> str:
    return f" with the result of {ref}, which did the same"


def _ended(state: str, cause: Cause | None) -> str:
    """`failed: rank 5: exit code 1`, `cancelled by ann`."""
    because = _because(cause)
    return because.removeprefix(": ") if because.startswith(f": {state}") else f"{state}{because}"


def _because(cause: Cause | None) -> str:
    """`: load[3] attempt 2 rank 5: exit code 4`: where, then what; what goes without saying is left out."""
    if cause is None:
        return ""
    message = cause.message or cause.kind
    where = [] if message.startswith(cause.task) else [cause.task + (f"[{cause.item}]" if cause.item > 0 else "")]
    where += [f"attempt {cause.attempt}"] if cause.attempt > 1 else []
    where += [f"rank {cause.rank}"] if cause.rank > 0 else []
    return f": {' '.join(where)}: {message}" if where else f": {message}"
