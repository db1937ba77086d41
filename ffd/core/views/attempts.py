"""What became of each attempt, read from the event log: where it ran, since when, how long, how it ended.

An ended item keeps its last cause and outputs in its row, and nothing else; whoever asks for more gets it from the log.
Called by the daemon's engine, which reads the log in portions. Never here: reading a store, or what is live.

    histories = Histories("train", range(0, 100))
    for entry in entries: histories.note(entry.at_ms, entry.events)
    histories.added_to(page)  # the page of an item, with its attempts
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.model import AttemptId
from ffd.core.pages import AttemptPage, ItemPage

STATES = {ev.AttemptLaunching: "launching", ev.AttemptRunning: "running", ev.AttemptStopping: "stopping"}


class Histories:
    """Attempts of some items of one task."""

    def __init__(self, task: str, items: range) -> None:
        self.task = task
        self.items = items
        self._found: dict[int, dict[int, AttemptPage]] = {}  # item -> attempt -> what became of it
        self._nodes: dict[AttemptId, list[str]] = {}  # by rank

    def note(self, at_ms: int, events: Iterable[ev.AnyEvent]) -> None:
        """The next events of the log, all of one instant."""
        for event in events:
            attempt = getattr(event, "attempt", None)
            if attempt is None or attempt.task != self.task or attempt.item not in self.items:
                continue
            known = self._found.setdefault(attempt.item, {})
            page = known.get(attempt.attempt)
            if isinstance(event, ev.ItemAdmitted):
                nodes = self._nodes[attempt] = [place.node for place in event.places]
                known[attempt.attempt] = AttemptPage(
                    attempt=attempt.attempt, state="admitted", nodes=tuple(dict.fromkeys(nodes)), admitted_at_ms=at_ms
                )
            elif page is not None and isinstance(event, ev.ReplicaMoved):
                nodes = self._nodes[attempt]
                nodes[event.rank] = event.place.node
                known[attempt.attempt] = replace(page, nodes=tuple(dict.fromkeys(nodes)))
            elif page is not None and type(event) in STATES:
                started_at_ms = at_ms if isinstance(event, ev.AttemptRunning) else page.started_at_ms
                known[attempt.attempt] = replace(page, state=STATES[type(event)], started_at_ms=started_at_ms)
            elif page is not None and isinstance(event, ev.AttemptEnded):
                known[attempt.attempt] = replace(
                    page, state=event.outcome, ended_at_ms=at_ms, cause=event.cause, progress=event.metrics
                )

    def added_to(self, page: ItemPage) -> ItemPage:
        """The same item with its attempts, oldest first; where the last one ran, and what it reported last."""
        attempts = tuple(self._found.get(page.item, {}).values())
        if not attempts:
            return page
        nodes, progress = page.nodes or attempts[-1].nodes, page.progress or attempts[-1].progress
        return replace(page, attempts=attempts, nodes=nodes, progress=progress)
