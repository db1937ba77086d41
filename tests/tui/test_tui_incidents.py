"""Tests that the dashboard does not mislead: warnings, rests, alerts, bulk retries and the reach of a search."""

import itertools
import random

import pytest
from msgspec.structs import replace
from support.tui.fake_client import FakeClient, overview
from support.tui.tui_driver import Open

from ffd.core.commands import Done
from ffd.core.overview_pages import Alert, MapNode, OverviewPage
from ffd.core.pages import NodePage, RetryPage, RetryTaskPage, StreakPage, WorkflowPage
from ffd.protocol.shapes import LogLines
from ffd.tui import log_search
from ffd.tui.bulk import BulkAction
from ffd.tui.tenant_styles import TenantStyles
from ffd.tui.widgets.rack_map import cells_of

pytestmark = pytest.mark.anyio


async def test_a_higher_priority_names_the_tasks_that_it_stopped(dashboard: Open, client: FakeClient) -> None:
    async def set_priority(ref: str, priority: int) -> Done:
        return Done(int(ref), "", "running", preemptions=("preempted long.1/main (no `checkpoint`)",))

    client.set_priority = set_priority  # type: ignore[method-assign]
    async with dashboard((80, 24)) as driver:
        assert "warning: preempted long.1/main (no `checkpoint`)" in await driver.paste("e900\n")


@pytest.mark.parametrize("loss", [{"lost": ("train",)}, {"again": (RetryTaskPage(task="train", state="succeeded"),)}])
async def test_a_bulk_retry_names_the_runs_that_it_leaves_alone(client: FakeClient, loss: dict) -> None:
    async def preview_retry(ref: str) -> RetryPage:
        return RetryPage(workflow=ref, **loss)

    client.preview_retry = preview_retry  # type: ignore[method-assign]
    result = await BulkAction("retry", client.pages[WorkflowPage]).apply(client)  # type: ignore[arg-type]
    assert "refused asr.9 (speech/asr): a retry would discard the work of train" in result
    assert result.count("\nskipped ") == 4
    assert client.calls == []


@pytest.mark.parametrize(
    ("key", "screen"),
    [("outage", "/state=failed"), ("streaks", "/state=failed"), ("new", "/state=failed"), ("daemon/disk", "› daemon")],
)
async def test_every_alert_opens_a_screen(dashboard: Open, client: FakeClient, key: str, screen: str) -> None:
    client.pages[OverviewPage] = [replace(overview(), pending=(), alerts=(Alert(key=key, severity="error", text="!"),))]
    async with dashboard((80, 24), start="overview") as driver:
        assert screen in await driver.press("tab", "enter")


async def test_a_resting_node_is_drawn_and_can_be_opened_again(dashboard: Open, client: FakeClient) -> None:
    node = MapNode(name="n", total_millis=8_000, resting_count=3)
    assert "".join(symbol for symbol, _ in cells_of([node], 8, TenantStyles(use_letters=False))) == "·····▒▒▒"
    client.pages[NodePage] = [NodePage(name="n", streak=StreakPage(text="3 tasks failed", rest_until_at_ms=1))]
    async with dashboard((80, 24), start="nodes") as driver:
        assert "Uncordon n" in await driver.press("u")


async def test_a_filter_finds_names_beyond_the_loaded_rows(dashboard: Open, client: FakeClient) -> None:
    client.pages[NodePage] = [NodePage(name=f"node-{number:04}") for number in range(1_000)]
    ended = client.pages[WorkflowPage][-1]
    client.pages[WorkflowPage] = [replace(ended, id=number, handle=f"job.{number}x") for number in range(999, 0, -1)]
    async with dashboard((100, 24)) as driver:
        await driver.paste("/job.7x\n")
        await driver.until("job.7x (default)", "searched 500 rows + all names")
        await driver.paste(":nodes\n")
        await driver.paste("/0900\n")
        await driver.until("node-0900", "searched 500 rows + all names")


@pytest.mark.parametrize("seed", range(20))
def test_a_log_search_does_not_depend_on_where_chunks_end(seed: int) -> None:
    rng = random.Random(seed)
    lines = [rng.choice(("loss NaN", "größe 1", "n\x1b[31man", "nan\r100%", "na", "n")) for _ in range(50)]
    data, search = "\n".join(lines).encode(), log_search.LogSearch("nan")
    cuts = [0, *sorted(rng.sample(range(len(data)), 40)), len(data)]
    for start, end in itertools.pairwise(cuts):
        for rank in (0, 1):
            search.take(f"t:{rank}", LogLines("t", 0, 1, rank, start, data[start:end], 0, 0))
    search.end()
    assert search.count == 2 * sum(len(line) > 2 and "größe" not in line for line in lines)
