"""Pages of lists that keep themselves up to date. Part of `client.Client`, which says how calls behave.

async for page in client.live(WorkflowPage, states=["running"], order="priority", limit=50):
    draw(page.rows, only=page.changed)
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Generic, TypeVar

import msgspec

from ffd.client.connection import Link
from ffd.core import pages
from ffd.errors import Unavailable
from ffd.proto.ffd.v1.live_grpc import LiveStub
from ffd.proto.ffd.v1.live_pb2 import LivePageRequest

R = TypeVar(
    "R", pages.WorkflowPage, pages.TaskPage, pages.ItemPage, pages.NodePage, pages.QueuePage, pages.GpuPage,
    pages.SharePage,
)  # fmt: skip

LISTS: dict[type, tuple[str, str]] = {  # what is in the rows -> name of the list, field that is a row's key
    pages.WorkflowPage: ("workflows", "id"),
    pages.TaskPage: ("tasks", "name"),
    pages.ItemPage: ("items", "item"),
    pages.NodePage: ("nodes", "name"),
    pages.QueuePage: ("queue", "position"),
    pages.GpuPage: ("gpus", "model"),
    pages.SharePage: ("shares", "tenant"),
}


class LivePage(msgspec.Struct, Generic[R], frozen=True):
    """The page as it is now. `changed`: places of the rows that are new or other than before. `number`: the commit that
    it reflects at least; `at_ms`: when the daemon made it. `gap`: there were states in between that were not given,
    because the reader was too slow or the connection was lost."""

    rows: tuple[R, ...]
    changed: tuple[int, ...]
    number: int
    at_ms: int
    gap: bool = False


class LiveCalls:
    """One page is one stream: close the iterator when it is shown no more (`contextlib.aclosing`)."""

    _link: Link
    _project: str

    async def live(
        self,
        kind: type[R],
        ref: str = "",
        task: str = "",
        *,
        project: str = "",
        name: str = "",
        states: Sequence[str] = (),
        by: str = "",
        order: str = "",
        after: str = "",
        skip: int = 0,
        limit: int = 50,
    ) -> AsyncIterator[LivePage[R]]:
        """A page of WorkflowPage, TaskPage (of the workflow `ref`), ItemPage (of its `task`), NodePage, QueuePage,
        GpuPage or SharePage: now and each time that it changes, at most five times a second. It never ends by itself,
        and begins again with `gap` when the daemon went away and is back.

        Workflows may be filtered, and come newest first, or those that have not ended in an `order`: priority, name,
        project, state, oldest. The page begins `after` the row with this key (an id, a name, a number), or behind the
        first `skip` rows for the queue and with an `order`."""
        what, key = LISTS[kind]
        decoder = msgspec.json.Decoder(list[kind])  # type: ignore[valid-type]
        request = LivePageRequest(
            list=what,
            ref=ref,
            project=self._project,
            task=task,
            scope=project,
            name=name,
            states=states,
            by=by,
            order=order,
            after=after,
            skip=skip,
            limit=limit,
        )
        patience = self._link.patience()
        rows: dict[str, R] = {}
        is_again = False
        while True:
            try:
                async with self._link.subscribe(LiveStub, "Page", request, patience) as messages:
                    async for message in messages:
                        patience.renew()
                        fresh = {str(getattr(row, key)): row for row in decoder.decode(message.rows_json)}
                        before, known = rows, rows | fresh
                        rows = {one: known[one] for one in (message.keys if message.moved else rows)}
                        changed = tuple(place for place, one in enumerate(rows) if rows[one] != before.get(one))
                        gap, is_again = message.gap or is_again, False
                        yield LivePage(tuple(rows.values()), changed, message.number, message.at_ms, gap)
            except Unavailable as error:
                await patience.wait(error)
                is_again = True
