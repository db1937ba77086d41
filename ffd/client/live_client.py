"""The `Client.live` method, which subscribes to automatically updating lists for dashboards."""

from collections.abc import AsyncIterator, Sequence

import msgspec

from ffd.client.connection import Connection
from ffd.core import pages
from ffd.core.overview_pages import OverviewPage, PlacementPage, RackPage, RunPage
from ffd.errors import Unavailable
from ffd.proto.ffd.v1.live_grpc import LiveStub
from ffd.proto.ffd.v1.live_pb2 import LivePageRequest

type LiveRow = (
    pages.WorkflowPage | pages.TaskPage | pages.ItemPage | pages.NodePage | pages.QueuePage | pages.GpuPage
    | pages.SharePage | OverviewPage | RackPage | PlacementPage | RunPage
)  # fmt: skip

LISTS: dict[type, tuple[str, str]] = {  # row type -> (list name, key field)
    pages.WorkflowPage: ("workflows", "id"),
    pages.TaskPage: ("tasks", "name"),
    pages.ItemPage: ("items", "item"),
    pages.NodePage: ("nodes", "name"),
    pages.QueuePage: ("queue", "position"),
    pages.GpuPage: ("gpus", "model"),
    pages.SharePage: ("shares", "tenant"),
    OverviewPage: ("overview", "resource"),
    RackPage: ("racks", "key"),
    PlacementPage: ("placement", "workflow"),
    RunPage: ("runs", "id"),
}


class LivePage[R: LiveRow](msgspec.Struct, frozen=True):
    """The current rows of a list, such as workflows or nodes, that `Client.live` is watching.

    Attributes:
        rows: All rows of the page, in order.
        changed: The indexes of the rows that were added or changed since the previous update.
        number: A commit number. The page reflects at least this commit.
        at_ms: When the daemon built the page, as a Unix timestamp in milliseconds.
        gap: Whether updates were skipped because the reader was too slow or the connection dropped.
    """

    rows: tuple[R, ...]
    changed: tuple[int, ...]
    number: int
    at_ms: int
    gap: bool = False


class LiveCalls:
    """A mixin that provides `Client.live`."""

    _connection: Connection
    _project: str

    async def live[R: LiveRow](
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
        contains: str = "",
    ) -> AsyncIterator[LivePage[R]]:
        """Watch one page of a list, yielding its contents immediately and after each change.

        For example:

            async for page in client.live(WorkflowPage, states=["running"], order="priority"):
                draw(page.rows, only=page.changed)

        Updates arrive at most five times per second. After a reconnect, the first update has `gap` set. The iterator
        never ends and keeps a stream open, so close it when you are done, for example with `contextlib.aclosing`.

        Args:
            kind: The row type, which selects the list: `WorkflowPage`, `TaskPage`, `ItemPage`, `NodePage`, `QueuePage`,
                `GpuPage`, `SharePage`, `RackPage`, `RunPage`, or the single row `OverviewPage` or `PlacementPage`.
            ref: The workflow whose tasks, items or placement to list.
            task: The task whose items to list.
            project: Only include workflows or queue entries of this project.
            name: Only include workflows with this name.
            states: Only include workflows in one of these states.
            by: Only include workflows or runs that this user submitted.
            order: If given, list only unfinished workflows, sorted by "priority", "name", "project", "state" or
                "oldest". By default, all workflows are listed, newest first.
            after: Start after the row with this key: a workflow ID, a task or node name, or an item index.
            skip: The number of rows to skip. Use this instead of `after` for the queue or together with `order`.
            limit: The maximum number of rows.
            contains: Only include workflows or nodes with this text in their handle or name, in any case.
        """
        list_name, key_field = LISTS[kind]
        decoder = msgspec.json.Decoder(list[kind])  # type: ignore[valid-type]
        request = LivePageRequest(
            list=list_name,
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
            contains=contains,
        )
        budget = self._connection.retry_budget()
        rows: dict[str, R] = {}
        reconnected = False
        while True:
            try:
                async with self._connection.subscribe(LiveStub, "Page", request, budget) as messages:
                    async for message in messages:
                        budget.renew()
                        # A message has only the changed rows. If the keys changed, it also lists them all.
                        updated = {str(getattr(row, key_field)): row for row in decoder.decode(message.rows_json)}
                        previous, merged = rows, rows | updated
                        rows = {row_key: merged[row_key] for row_key in (message.keys if message.moved else rows)}
                        changed = tuple(
                            index for index, row_key in enumerate(rows) if rows[row_key] != previous.get(row_key)
                        )
                        gap, reconnected = message.gap or reconnected, False
                        yield LivePage(tuple(rows.values()), changed, message.number, message.at_ms, gap)
            except Unavailable as error:
                await budget.wait(error)
                reconnected = True
