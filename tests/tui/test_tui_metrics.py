"""Tests for the dashboard's chart of metric series, and for the demo's curves."""

import math
from typing import Any

import pytest
from support.tui.fake_client import FakeClient
from support.tui.tui_driver import Open

from ffd.cli.demo.curves import DemoSeries
from ffd.cli.demo.logs import AttemptLog
from ffd.core.model import AttemptId
from ffd.errors import Refusal
from ffd.protocol.series_shapes import Series, SeriesPage


@pytest.mark.slow
@pytest.mark.anyio
async def test_the_chart_switches_metrics_and_overlays_tasks(
    client: FakeClient, dashboard: Open, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def series(ref: str, task: str, item: int, names: Any = (), **query: Any) -> SeriesPage:
        if task == "nothing":
            raise Refusal("there is no such task", code="not_found")
        points: Any = {"steps": (0, 10), "times_ms": (0, 1), "workflow": "w.1", "task": task or "train"}
        found = [
            Series(item=index, name=name, values=(9.0, index + 1.0), variables={"lr": index}, **points)
            for name in set(names) & {"error", "speed"}
            for index in range(1 if task else 7)
        ]
        return SeriesPage(series=tuple(found), names=("error", "speed"))

    monkeypatch.setattr(client, "series", series, raising=False)
    async with dashboard((80, 24)) as driver:
        await driver.paste("m")
        screen = await driver.until("metric 1 of 2", "error  the 6 of 7 curves that end lowest", "lr=0")
        assert "lr=6" not in screen and len(screen.splitlines()) == 24
        await driver.paste("noy")
        assert "lr=0" not in await driver.until("speed  log scale  the 6 of 7 curves that end highest", "lr=6")
        handle = driver.app.screen.cli_command().split()[2]
        await driver.paste(f"c{handle}/nothing\n")
        await driver.until("there is no such task")
        await driver.paste(f"c{handle}/other\n")
        await driver.until("the 6 of 8 curves")
        assert driver.app.screen.cli_command() == f"ffd metrics {handle} {handle}/other --name speed --log --desc"


@pytest.mark.anyio
async def test_demo_training_runs_converge_and_the_highest_learning_rate_diverges() -> None:
    def find(attempt: AttemptId) -> AttemptLog:
        return AttemptLog(0, 1, attempt.task == "train", b"")

    store, losses = DemoSeries(find, lambda: 60_000), []
    for attempt in (AttemptId(1, "train", 0, 1), AttemptId(2, "try", 24, 1), AttemptId(2, "try", 47, 1)):
        losses.append((await store.read(attempt)).by_name["loss"].values)
    assert [loss[-1] < loss[0] / 2 for loss in losses[:2]] == [True, True] and math.isnan(losses[2][-1])
    assert await store.version(AttemptId(3, "report", 0, 1)) is None
