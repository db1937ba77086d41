"""Read the attempts of items from the event log, which is the only place that has their nodes and times."""

from __future__ import annotations

import asyncio
from collections import OrderedDict

from ffd.plugins.ports import WorkflowHistory
from ffd.views.attempts import Histories

MAX_FOLLOWED_ITEMS = 256


class AttemptHistories:
    """The reader of attempt histories.

    A web page asks for the same item every few seconds. The history of a single item is therefore kept, and a later
    request reads only the events since then.
    """

    def __init__(self, store: WorkflowHistory) -> None:
        self._store = store
        self._followed: OrderedDict[tuple[int, str, range], _Cursor] = OrderedDict()

    async def read(self, workflow: int, task: str, items: range) -> Histories:
        key = workflow, task, items
        cursor = self._followed.pop(key, None) or _Cursor(Histories(task, items))
        if len(items) == 1:
            self._followed[key] = cursor
            if len(self._followed) > MAX_FOLLOWED_ITEMS:
                self._followed.popitem(last=False)
        async with cursor.lock:
            while entries := await self._store.read_story(cursor.position, workflow):
                for entry in entries:
                    cursor.histories.note(entry.at_ms, entry.events)
                cursor.position = (entries[-1].number, entries[-1].index + len(entries[-1].events))
        return cursor.histories


class _Cursor:
    """Histories, and the position in the event log up to which they are complete."""

    def __init__(self, histories: Histories) -> None:
        self.histories = histories
        self.position = (0, 0)
        self.lock = asyncio.Lock()
