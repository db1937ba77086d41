"""The table of a task's items, with the last metrics of those that ended without outputs."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from typing import Any

from msgspec.structs import replace

from ffd.core.model import TERMINAL
from ffd.core.pages import ItemPage, TaskPage
from ffd.errors import FfdError
from ffd.tui import lists
from ffd.tui.screens.live_list import Rows

MAX_ITEMS_WITH_HISTORY = 10_000  # as in `ffd items`
HISTORY_INTERVAL_S = 5.0  # Each request makes the daemon read the run's event log.


class ItemRows(Rows):
    """A live table of items. Its subscription has only the metrics of running items, so it requests the others."""

    def __init__(self, workflow: str, task: TaskPage) -> None:
        super().__init__(lists.ITEMS, workflow, task.name)
        self._reads_history = task.item_count <= MAX_ITEMS_WITH_HISTORY
        self._items: Sequence[ItemPage] = ()
        self._items_changed = asyncio.Event()
        self._last_metrics: dict[tuple[int, int], dict[str, Any]] = {}  # by item and attempt

    def on_mount(self) -> None:
        if self._reads_history:
            self.run_worker(self._follow_last_metrics())

    async def _pages(self, **query: Any) -> AsyncGenerator[Sequence[Any]]:
        async with aclosing(super()._pages(**query)) as updates:
            async for items in updates:
                self._items = items
                self._items_changed.set()
                yield self._completed_items()

    def _completed_items(self) -> list[ItemPage]:
        return [
            replace(page, progress=self._last_metrics.get((page.item, page.attempt), {}))
            if _lacks_score(page)
            else page
            for page in self._items
        ]

    async def _follow_last_metrics(self) -> None:
        while True:
            self._items_changed.clear()
            wanted = {(page.item, page.attempt) for page in self._items if _lacks_score(page)}
            if unread := [item for item, _ in wanted - self._last_metrics.keys()]:
                with suppress(FfdError):  # The screen already shows an outage or a deleted run.
                    await self._read_last_metrics(min(unread), max(unread))
                await asyncio.sleep(HISTORY_INTERVAL_S)
            else:
                await self._items_changed.wait()

    async def _read_last_metrics(self, first: int, last: int) -> None:
        workflow, task = self._where
        pages = await self.feed.ask(
            lambda client: client.items(workflow, task, after=first - 1, limit=last - first + 1, history=True)
        )
        self._last_metrics |= {(page.item, page.attempt): page.progress for page in pages if page.state in TERMINAL}
        self.table.show(self._completed_items())
        self.show_titles()


def _lacks_score(page: ItemPage) -> bool:
    """Return whether an ended item needs its last metrics from the event log, because it may lack an output.

    An item with a warning counts too, because the warning may be about an output that was dropped for being NaN.
    """
    may_lack_output = not page.outputs or bool(page.warning)
    return page.state in TERMINAL and page.attempt > 0 and may_lack_output and not page.progress
