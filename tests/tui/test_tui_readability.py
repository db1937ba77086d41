"""Test that the dashboard keeps unusual names, mixed nodes and long lists readable."""

import random
import re

import pytest
from msgspec.structs import replace
from support.tui.fake_client import FakeClient, overview
from support.tui.tui_driver import Open

from ffd.core.overview_pages import Alert, MapNode, OverviewPage, PendingGroup, RackPage, TenantUse
from ffd.core.pages import WorkflowPage
from ffd.display import terminal
from ffd.tui.screens import runs
from ffd.tui.screens.overview_tables import pending_total
from ffd.tui.tenant_styles import TenantStyles
from ffd.tui.widgets.rack_map import cells_of
from ffd.tui.widgets.table import shorten_name
from ffd.tui.widgets.timeline import Timeline

pytestmark = pytest.mark.anyio


def test_a_shortened_name_fits_and_keeps_both_ends() -> None:
    rng = random.Random(1)
    for _ in range(300):
        name, width = "".join(rng.choices("ab-/.7机架", k=rng.randrange(1, 60))), rng.randrange(40)
        short = shorten_name(name, width)
        start, _, end = short.partition("…")
        assert terminal.width(short) <= width and name.startswith(start) and name.endswith(end)
        assert short == name if terminal.width(name) <= width else (start and end) or width < 6


@pytest.mark.parametrize(
    ("state", "count", "selected", "expected"),
    [
        ("ready", 8, "b", "AAAA█···"),
        ("cordoned", 8, "a", "████B▒▒▒"),
        ("ready", 8, "c", "█AAAB···"),
        ("lost", 1, "b", "█"),
    ],
)
def test_a_highlight_leaves_the_rest_of_the_node_visible(state: str, count: int, selected: str, expected: str) -> None:
    node = MapNode(name="n", total_millis=8_000, state=state, used_millis={"a": 4_000, "b": 1_000})
    styles = TenantStyles(use_letters=True)
    styles.update(node.used_millis)
    assert "".join(text for text, _ in cells_of([node], count, styles, selected)) == expected


def test_the_pending_total_is_a_lower_bound_if_some_requests_are_unknown() -> None:
    own = PendingGroup(cause="full", task_count=1, gpu_millis=4_000, example="1/a")
    assert pending_total([own]) == "1 task, 4 GPUs"
    assert pending_total([own, PendingGroup(cause="hidden", task_count=4)]) == "5 tasks, 4+ GPUs"


@pytest.mark.slow
async def test_similar_long_names_can_be_told_apart(dashboard: Open, client: FakeClient) -> None:
    tenants = [f"a-long-department-name/a-long-group/team-{number}" for number in range(12)]
    text = "n-1: cordoned by ops: [bold]风扇[/x] " + "very " * 12 + "noisy"
    client.pages[OverviewPage] = [
        replace(
            overview(),
            tenants=tuple(TenantUse(tenant=tenant, used_millis=1_000) for tenant in tenants),
            alerts=(Alert(key="node/n-1", severity="warning", text=text),),
        )
    ]
    node = MapNode(name="n-1", total_millis=12_000, used_millis=dict.fromkeys(tenants, 1_000))
    client.pages[RackPage] = [RackPage(key="n-1", nodes=(node,))]
    async with dashboard((160, 42), start="overview") as driver:
        screen = await driver.until("group/team-2 ", "group/team-3 ", "■ others")
        assert f"project {client.pages[WorkflowPage][0].project}" in screen.splitlines()[1]
        assert text in await driver.press("tab", "tab")


@pytest.mark.slow
async def test_the_map_shows_each_nodes_own_size_and_follows_new_labels(dashboard: Open, client: FakeClient) -> None:
    def rack(name: str, *sizes: int) -> RackPage:
        nodes = tuple(MapNode(name=f"n{size}", total_millis=size * 1_000) for size in sizes)
        return RackPage(key=nodes[0].name, rack=name, nodes=nodes)

    client.pages[RackPage] = [rack("", 1), rack("r1", 2, 8)]
    async with dashboard((80, 24), start="overview") as driver:
        assert re.search(r"^-  · +r1 ·· +·{8}$", await driver.until("r1 "), re.MULTILINE)
        client.pages[RackPage] = [rack("", 1), rack("r2", 2, 8)]
        client.change()
        await driver.until("r2 ")


@pytest.mark.slow
async def test_every_visible_workflow_gets_its_reason(
    dashboard: Open, client: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting = replace(client.pages[WorkflowPage][0], state="running", counts={"ready": 1}, cause=None)
    client.pages[WorkflowPage] = [replace(waiting, id=number) for number in range(15, 0, -1)]
    monkeypatch.setattr(runs, "POLL_INTERVAL_S", 0.1)  # above SOON_S, or the driver never finds the app idle
    monkeypatch.setattr(runs, "_reason", lambda page, explain: f"reason {page.id}.")
    async with dashboard((160, 42), start="overview") as driver:
        await driver.until(*(f"reason {number}." for number in range(1, 16)))


@pytest.mark.full
async def test_the_time_axis_starts_above_the_bars(dashboard: Open) -> None:
    async with dashboard((160, 42)) as driver:
        await driver.press("enter", "3")
        for width in (160, 240, 80):
            await driver.resize(width, 42)
            timeline = driver.app.screen.query_one(Timeline)
            label = re.search(r"\d\d:\d\d", timeline.titles())
            assert label and label.start() == timeline.available_width() + 2
