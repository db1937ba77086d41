"""A screen that shows an ended run follows that run again after a retry."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.tui.fake_client import FakeClient
from support.tui.tui_driver import Open

from ffd.core.pages import TaskPage, WorkflowPage
from ffd.display.refs import Target
from ffd.protocol.series_shapes import Series, SeriesPage
from ffd.tui.screens import describe, metrics, report, why, workflow

pytestmark = [pytest.mark.slow, pytest.mark.anyio]


@pytest.mark.parametrize("kind", ["metrics", "describe", "why", "outputs"])
async def test_a_screen_shows_what_a_retry_changes(
    client: FakeClient, dashboard: Open, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(metrics, "ENDED_INTERVAL_S", 0.1)
    monkeypatch.setattr(report, "ENDED_INTERVAL_S", 0.1)

    def show(word: str) -> None:
        async def series(*_: Any, **__: Any) -> SeriesPage:
            points = Series(
                workflow="w.1", task="t", item=0, name=word, steps=(0, 1), times_ms=(0, 1), values=(2.0, 1.0)
            )
            return SeriesPage(series=(points,), names=(word,))

        monkeypatch.setattr(client, "series", series, raising=False)
        client.pages[WorkflowPage] = [replace(client.pages[WorkflowPage][0], state="failed", description=word)]
        client.pages[TaskPage] = [replace(client.pages[TaskPage][0], outputs={"x": word})]
        client.explain = replace(client.explain, state="failed", answer=replace(client.explain.answer, summary=word))

    show("earlier")
    page = client.pages[WorkflowPage][0]
    async with dashboard((120, 40)) as driver:
        screens = {"metrics": metrics.Metrics, "describe": describe.Describe, "why": why.Why}
        screen = workflow.Outputs(page) if kind == "outputs" else screens[kind](Target(str(page.id)), "")
        await driver.app.push_screen(screen)
        await driver.until("earlier")
        show("retried")
        await driver.until("retried")
