"""The HTTP routes for a task's items, with what the command line derives from them."""

from __future__ import annotations

import anyio.to_thread

from ffd.api.http import schemas
from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.limits import page_size
from ffd.core.metric_names import redundant_metrics
from ffd.core.pages import ItemPage


class ItemTable(schemas.ItemList, omit_defaults=True):
    """A page of task instances (items). Pass `next` as `after` to get the next page. It is null on the last page.

    Attributes:
        failed_ranks: The rank whose log explains a failure, by item and then by attempt. It needs `history=true`.
        redundant_metrics: The metrics that only repeat another one in these items, such as `PPO_1/loss` for `loss`.
    """

    failed_ranks: dict[int, dict[int, int]] = {}
    redundant_metrics: list[str] = []


async def list_items(call: Call) -> ItemTable:
    query = call.query
    size = page_size(query.limit, call.access.limits)
    pages = await call.access.items(
        call.path["id"], query.project, call.path["task"], query.after, size, query.history, query.state or ""
    )
    pages, more = call.truncate(pages, size)
    table = ItemTable(pages, pages[-1].item if more else None)
    table.failed_ranks = {page.item: ranks for page in pages if (ranks := _failed_ranks(page))}
    reports = [report for page in pages for report in (page.progress, *(each.progress for each in page.attempts))]
    if any("/" in name for report in reports for name in report):
        table.redundant_metrics = await anyio.to_thread.run_sync(redundant_metrics, reports)
    return table


def _failed_ranks(page: ItemPage) -> dict[int, int]:
    return {each.attempt: each.cause._log_rank for each in page.attempts if each.cause and each.cause.rank >= 0}


TASK = PREFIX + "/workflows/{id}/tasks/{task}"
ITEM_ROUTES = (
    Route("GET", TASK + "/items", "items", "List the items of a task", list_items, ItemTable, schemas.ListItems),
)
