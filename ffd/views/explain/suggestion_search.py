"""Spread the dry runs behind the suggestions of `ffd why` over time, so that scheduling continues between them.

Example:
    search = SuggestionSearch()
    page = explain(state, ..., search=search)       # For a queued item, this only lists the changes to try.
    if search.has_begun:
        while not search.is_done:
            ...                                     # The state may change here.
            search.try_next(state, now_ms)
        page = explain(state, ..., search=search)   # This has the suggestions.

If another item is the subject by then, or it waits for another reason, the last call searches again without a break.
"""

from ffd.core.pages import WhatIfPage
from ffd.core.scheduler.pending_item import PendingItem, subject_of
from ffd.core.state.apply import State
from ffd.errors import Refusal
from ffd.views.explain.checks import CheckResults
from ffd.views.explain.what_if import Candidates, suggest_changes


class SuggestionSearch:
    """The search for the changes that would start one queued item."""

    def __init__(self) -> None:
        self.has_begun = False
        self._subject = (0, "", 0)  # the workflow, task and item
        self._reason = ""
        self._candidates: Candidates | None = None  # None if they are outdated

    @property
    def is_done(self) -> bool:
        return self._candidates is None or self._candidates.is_done

    def suggestions(
        self, state: State, it: PendingItem, results: CheckResults, now_ms: int
    ) -> tuple[WhatIfPage, ...] | None:
        """Return the suggestions for `it`, or begin the search and return None."""
        subject = (it.live.row.id, it.name, it.number)
        if not self.has_begun:
            self._candidates = Candidates(state, it, results)
            self._subject, self._reason, self.has_begun = subject, results.reason, not self._candidates.is_done
            return None if self.has_begun else ()
        if self._candidates is not None and (subject, results.reason) == (self._subject, self._reason):
            return tuple(self._candidates.helpful)
        return suggest_changes(state, it, results, now_ms)

    def try_next(self, state: State, now_ms: int) -> None:
        """Make one dry run, or end the search if the item has left the queue."""
        assert self._candidates is not None
        workflow, name, number = self._subject
        live = state.workflows.get(workflow)
        task = live.tasks.get(name) if live is not None else None
        item = task.items[number] if task is not None and number < len(task.items) else None
        if live is None or task is None or item is None or item.state != "ready" or task.awaits_retry(item):
            self._candidates = None
            return
        try:
            self._candidates.try_next(state, subject_of(state, live, name, number), now_ms)
        except Refusal:  # A change refers to a node or a quota that has just been removed.
            self._candidates = None
