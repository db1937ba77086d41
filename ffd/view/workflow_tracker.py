"""The picture of one running workflow, kept up to date from its public events: where its tasks are, and their items.

Pure: `Board.apply(event)` is all that changes it, and costs the same for the first task as for the ten-thousandth. Made
by `progress.Follower` from the tasks' pages, told every event from the beginning of the story. Never here: drawing.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

import msgspec

from ffd.core.event_text import any_of
from ffd.core.model import STATE_PRECEDENCE, TERMINAL, Cause
from ffd.core.pages import PublicEvent, TaskPage
from ffd.core.text import counted
from ffd.view.formatting import ENDING, stands_for

ITEM_STATES = {
    "attempt.admitted": "admitted",
    "attempt.launching": "launching",
    "attempt.running": "running",
    "attempt.stopping": "stopping",
    "attempt.ended": "ended",
    "item.backoff": "backoff",
    "item.ready": "ready",
}
WORKFLOW_STATES = {
    "workflow.accepted": "accepted",
    "workflow.started": "running",
    "workflow.suspended": "suspended",
    "workflow.resumed": "running",
    "workflow.retried": "running",
}
WARNED, ASKED = "has a warning:", "waits for the approval of"  # words of a Change
STEPS = 10  # a fan-out is told in so many steps


class Row:
    """One task: where its items are. Items in `ready` are counted, not kept."""

    def __init__(self, page: TaskPage) -> None:
        self.page = page
        self.reset()

    def reset(self) -> None:
        """As before it opened."""
        self.word = "waiting"
        self.item_count = 1
        self.items: dict[int, str] = {}
        self.counts: dict[str, int] = {"waiting": 1}
        self.attempt = 0
        self.placed: dict[int, str] = {}  # rank -> node, of the attempt that was admitted last
        self.since_at_ms = 0
        self.retry_at_ms = 0
        self.cause: Cause | None = None
        self.step = 0
        self.has_warned = False
        self.origin = ""  # whose earlier result it has, or its first item that has one
        self.reused_count = 0

    @property
    def name(self) -> str:
        return self.page.name

    @property
    def nodes(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(self.placed.values()))

    @property
    def fanout(self) -> bool:
        return self.page.fanout

    @property
    def settled_count(self) -> int:
        """Items at their end."""
        return sum(self.counts.get(word, 0) for word in TERMINAL)

    @property
    def reused(self) -> str:
        """`with the result of etl.3/merge`, of a fan-out `with results of etl.3/prepare[0] and 6 others`."""
        if not self.origin or not self.fanout:
            return f"with the result of {self.origin}" if self.origin else ""
        more = self.reused_count - 1
        return f"with results of {self.origin}" + (f" and {counted(more, 'other')}" if more else "")

    def move(self, item: int, state: str) -> str:
        """One item is in `state` now; returns where it was."""
        before = self.items.get(item, "ready")
        left = self.counts.get(before, 0) - 1
        if left > 0:
            self.counts[before] = left
        else:
            self.counts.pop(before, None)
        self.counts[state] = self.counts.get(state, 0) + 1
        self.items[item] = state
        return before


class Change(NamedTuple):
    """Something worth a line. `row` None: the workflow itself. `item` -1: the task as a whole. `word`: its new state,
    or `step` for a fan-out that got on."""

    word: str
    row: Row | None = None
    item: int = -1
    attempt: int = 0
    detail: str = ""
    cause: Cause | None = None


class Board:
    """The workflow and all its tasks. `rows` is in document order; `by_word` finds the rows in one state, in the order
    in which they entered it."""

    def __init__(self, handle: str, tasks: Iterable[TaskPage]) -> None:
        self.handle = handle
        self.state = "accepted"
        self.verdict = ""
        self.accepted_at_ms = 0
        self.rows = {page.name: Row(page) for page in tasks}
        self.by_word: dict[str, dict[str, Row]] = {"waiting": dict(self.rows)}
        self.counts: dict[str, int] = {"waiting": len(self.rows)} if self.rows else {}

    def apply(self, event: PublicEvent) -> list[Change]:
        """Take in one event; what of it is worth telling. Unknown types change nothing."""
        if event.type in ITEM_STATES or event.type == "item.ended":
            return self._item(event)
        if event.type in ("task.opened", "task.ended"):
            return self._task(event)
        if event.type in ("task.unapproved", "task.approved"):
            return self._approval(event)
        if event.type == "replica.moved":
            self.rows[event.task].placed[event.data["rank"]] = event.data["place"]["node"]
            return []
        return self._workflow(event)

    def in_state(self, *words: str) -> list[Row]:
        """Rows in any of these states, those of the first word first."""
        return [row for word in words for row in self.by_word.get(word, {}).values()]

    def _row(self, name: str) -> Row:
        """Of a task, also of one that the workflow had before a retry with a mended document."""
        if name not in self.rows:
            row = self.rows[name] = Row(TaskPage(workflow=self.handle, name=name, state="waiting"))
            self.by_word["waiting"][name] = row
            self._count(row, 1)
        return self.rows[name]

    # ------------------------------------------------------------------------------------------------------ folding

    def _workflow(self, event: PublicEvent) -> list[Change]:
        if event.type == "workflow.accepted":
            self.accepted_at_ms = event.at_ms
        if event.type == "workflow.retried":
            self._reopen(event)
        if event.type == "workflow.ending":
            self.verdict = event.data["state"]
            return [Change(ENDING[self.verdict], cause=_cause(event.data))]
        if event.type == "workflow.ended":
            self.state = event.data["state"]
            return []  # the summary says it
        if event.type == "workflow.finalizing":
            return [Change(f"main tasks {event.data['state']}")]
        if event.type not in WORKFLOW_STATES:
            return []
        self.state = WORKFLOW_STATES[event.type]
        return [Change(self.state, detail=event.text)]

    def _reopen(self, event: PublicEvent) -> None:
        self.verdict = ""
        for name in event.data["tasks"]:
            row = self._row(name)
            self._count(row, -1)
            row.reset()
            self._count(row, 1)
            self._place(row)
        again = [(self._row(item["task"]), item["item"]) for item in event.data["items"]]
        for row in map(self._row, event.data.get("large_tasks") or ()):  # all that had not succeeded
            again += [(row, number) for number, word in row.items.items() if word in ("failed", "cancelled")]
        for row, number in again:
            self._move(row, number, "ready")
            row.cause = None
            self._place(row)

    def _approval(self, event: PublicEvent) -> list[Change]:
        row = self._row(event.task)
        if event.type == "task.approved":
            return [Change("approved", row, detail=f"by {event.data['by']}")]
        if not row.items:  # else a retry keeps what succeeded of it
            self._count(row, -1)
            row.counts = {"unapproved": 1}
            self._count(row, 1)
        self._place(row, event.at_ms, "unapproved")
        command = f"{any_of(event.data['approvers'])}: `ffd approve {self.handle}/{row.name}`"
        return [Change(ASKED, row, detail=command)]

    def _task(self, event: PublicEvent) -> list[Change]:
        row = self._row(event.task)
        if event.type == "task.opened" and row.word == "unapproved" and row.items:
            return []  # what runs again of it is told one by one
        if event.type == "task.opened":
            self._count(row, -1)
            row.item_count = event.data["item_count"]
            row.items = {}
            row.counts = {"ready": row.item_count} if row.item_count else {}
            self._count(row, 1)
            self._place(row, event.at_ms)
            has_items = row.fanout and not stands_for(row.name, row.page.needs)
            return [Change("open", row, detail=f"{row.item_count} items")] if has_items else []
        state = event.data["state"]
        if row.word in ("waiting", "unapproved") and not row.items:  # it never opened
            self._count(row, -1)
            row.counts = {state: 1}
            self._count(row, 1)
        row.cause = _cause(event.data) or row.cause
        self._place(row, event.at_ms, state)
        cause = row.cause if state == "failed" else _cause(event.data)
        return [Change(state, row, -1, row.attempt, row.reused if state == "succeeded" else "", cause)]

    def _item(self, event: PublicEvent) -> list[Change]:
        row, item = self._row(event.task), event.item or 0
        word = event.data["state"] if event.type == "item.ended" else ITEM_STATES[event.type]
        self._move(row, item, word)
        cause = _cause(event.data)
        row.attempt = event.attempt
        row.cause = cause or row.cause
        row.retry_at_ms = event.data.get("retry_at_ms", 0)
        if origin := event.data.get("origin"):
            row.reused_count += 1
            row.origin = row.origin or origin["ref"]
        if event.type == "attempt.admitted":
            row.placed = {rank: place["node"] for rank, place in enumerate(event.data["places"])}
        self._place(row, event.at_ms)
        return _told_item(row, event, word, cause)

    def _move(self, row: Row, item: int, word: str) -> None:
        self._add(row.move(item, word), -1)
        self._add(word, 1)

    def _count(self, row: Row, sign: int) -> None:
        for word, count in row.counts.items():
            self._add(word, sign * count)

    def _add(self, word: str, count: int) -> None:
        self.counts[word] = self.counts.get(word, 0) + count

    def _place(self, row: Row, at_ms: int = 0, word: str = "") -> None:
        """File the row under its most telling state; `word`: it has ended so."""
        word = word or next((each for each in STATE_PRECEDENCE if each in row.counts), "waiting")
        if word != row.word or row.name not in self.by_word.get(word, {}):
            self.by_word[row.word].pop(row.name, None)
            self.by_word.setdefault(word, {})[row.name] = row
            row.word = word
            row.since_at_ms = at_ms


def _cause(data: dict[str, Any]) -> Cause | None:
    found = data.get("cause")
    return msgspec.convert(found, Cause) if found else None


def _told_item(row: Row, event: PublicEvent, word: str, cause: Cause | None) -> list[Change]:
    """What of an item's move is told. A plain task's: when it runs, stops, is tried again (its end is the task's). A
    fan-out's: each failed attempt, and every tenth of the way. Of both: the first warning."""
    if event.type == "attempt.ended" and event.data.get("warning") and not row.has_warned:
        row.has_warned = True
        return [Change(WARNED, row, event.item or 0 if row.fanout else -1, event.attempt, event.data["warning"])]
    if not row.fanout:
        if word in ("running", "stopping", "backoff"):
            detail = f"on {', '.join(row.nodes[:4])}" if word == "running" and row.nodes else ""
            return [Change(word, row, -1, event.attempt, detail, cause or (row.cause if word == "backoff" else None))]
        return []
    told = []
    if event.type == "attempt.ended" and event.data["state"] == "failed":
        told.append(Change("failed", row, event.item or 0, event.attempt, cause=cause))
    step = row.settled_count * STEPS // max(row.item_count, 1)
    if step > row.step and row.settled_count < row.item_count:
        told.append(Change("step", row, detail=f"{row.settled_count}/{row.item_count}"))
    row.step = max(step, row.step)
    return told
