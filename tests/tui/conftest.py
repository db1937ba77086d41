"""Fixtures that run the dashboard against a fake client with a frozen clock."""

import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any, cast

import pytest
from support.tui.fake_client import NOW_MS, FakeClient
from support.tui.tui_driver import Driver, Open, wait_for_idle_loop

from ffd.client.client import Client
from ffd.tui.app import Dashboard


@pytest.fixture
def client() -> FakeClient:
    return FakeClient()


@pytest.fixture(autouse=True)
def utc(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "UTC")
    monkeypatch.delenv("NO_COLOR", raising=False)
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.fixture
def dashboard(client: FakeClient, monkeypatch: pytest.MonkeyPatch) -> Open:
    """Return a function that opens the dashboard on the workflow list: `async with dashboard((180, 48)) as driver`."""
    for module in ("app", "pilot"):
        monkeypatch.setattr(f"textual.{module}.wait_for_idle", wait_for_idle_loop)

    @asynccontextmanager
    async def opened(size: tuple[int, int] = (120, 24), **kwargs: Any) -> AsyncIterator[Driver]:
        kwargs = {"start": "workflows", **kwargs}
        app = Dashboard(cast(Client, client), name="prod-a", now_ms=lambda: NOW_MS, **kwargs)
        async with app.run_test(size=size) as pilot:
            driver = Driver(app, pilot)
            await driver.wait_idle()
            yield driver

    return opened
