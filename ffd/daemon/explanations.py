"""Add what only the daemon knows to `ffd why` and `ffd describe`: obstacles, outages and the activity of tasks.

Activity comes from the leader's memory and from the log store, so reporting it costs no commit.
"""

from __future__ import annotations

from contextlib import suppress

import anyio
from msgspec.structs import replace

from ffd.core.explain.activity import last_log_text, last_progress_text, silence_text, stack_action
from ffd.core.explain.answers import cannot_start_answer, storage_answer, with_details
from ffd.core.explain.sentences import sentence
from ffd.core.model import TERMINAL, AttemptId
from ffd.core.pages import RUNTIME_DEGRADED, ActivityPage, AnswerPage, Check, Explain, ItemPage
from ffd.core.scheduler.pending_item import label
from ffd.daemon.leader_term import LeaderTerm
from ffd.errors import FfdError
from ffd.plugins.ports import LogStore

ACTIVITY_WAIT_S = 2.0  # a slow log store must not hold up the rest of a response


async def complete(
    term: LeaderTerm, logs: LogStore, page: Explain, workflow: int, task: str, item: int, now_ms: int
) -> Explain:
    """Complete the core's explanation of a workflow (`task` is ""), a task (`item` is -1) or an item."""
    answer, degraded = page.answer, term.degraded
    assert answer is not None
    if degraded and not degraded.startswith(RUNTIME_DEGRADED):
        return replace(
            page,
            headline=f"no tasks can start: {degraded}",
            reason="storage",
            checks=(Check(name="storage", verdict="wait", detail=degraded), *page.checks),
            answer=answer if page.state in TERMINAL else storage_answer(degraded),
        )
    headline = page.headline
    if answer.state == "running" and answer.task:
        answer = await _with_activity(term, logs, answer, workflow, now_ms)
    for attempt, reason in term.obstacles(workflow).items():
        live = term.state.workflows.get(workflow)
        if live is None or task not in ("", attempt.task) or item not in (-1, attempt.item):
            continue
        headline += f"; {attempt.task} cannot start yet: {reason}"
        ref = label(live, attempt.task, attempt.item)
        if answer.task and answer.state in ("admitted", "launching"):
            answer = cannot_start_answer(ref, attempt, reason)
        else:
            answer = with_details(answer, f"{ref} cannot start yet: {reason}")
        break
    if degraded:  # some tasks may be unaffected
        problem = f"the runtime is degraded: {degraded.removeprefix(RUNTIME_DEGRADED)}"
        headline, answer = f"{headline}; {problem}", with_details(answer, problem)
    return replace(page, headline=headline, answer=answer)


async def _with_activity(
    term: LeaderTerm, logs: LogStore, answer: AnswerPage, workflow: int, now_ms: int
) -> AnswerPage:
    """Add the age of a running item's last log line and progress report. Lead with a long silence."""
    live = term.state.workflows.get(workflow)
    items = live.tasks[answer.task].items if live is not None and answer.task in live.tasks else []
    if live is None or answer.item >= len(items):
        return answer
    attempt = AttemptId(workflow, answer.task, answer.item, items[answer.item].number)
    activity = (await _activities(term, logs, [attempt])).get(attempt)
    if activity is None:
        return answer
    ages = (
        f"last log line: {last_log_text(activity, now_ms)}",
        f"last progress report: {last_progress_text(activity, now_ms)}",
    )
    answer = replace(answer, details=(*ages, *answer.details))
    if silence := silence_text(activity, now_ms):
        ref = label(live, answer.task, answer.item)
        summary, name = sentence(ref, f"is running, but has been {silence}")
        answer = replace(with_details(answer, *name), summary=summary, actions=(stack_action(ref), *answer.actions))
    return answer


async def with_activities(term: LeaderTerm, logs: LogStore, workflow: int, pages: list[ItemPage]) -> list[ItemPage]:
    """Set `activity` in the pages of running items."""
    attempts = {
        page.item: AttemptId(workflow, page.task, page.item, page.attempt) for page in pages if page.state == "running"
    }
    found = await _activities(term, logs, list(attempts.values()))
    return [replace(page, activity=found.get(attempts[page.item])) if page.item in attempts else page for page in pages]


async def _activities(term: LeaderTerm, logs: LogStore, attempts: list[AttemptId]) -> dict[AttemptId, ActivityPage]:
    """Look up the activity of running attempts. Omit those for which the log store does not answer."""
    found = {}
    with anyio.move_on_after(ACTIVITY_WAIT_S), suppress(FfdError, OSError):
        for attempt in attempts:
            logged_at_ms = await logs.touched_at_ms(attempt)
            current = term.state.current(attempt)
            if current is None:
                continue
            running_at_ms = current[3].running_at_ms
            found[attempt] = ActivityPage(
                logged_at_ms=logged_at_ms,
                progress_at_ms=term.ephemeral.progress_at_ms(attempt),
                observed_since_at_ms=max(running_at_ms, term.started_at_ms),
                is_partial=running_at_ms < term.started_at_ms,
            )
    return found
