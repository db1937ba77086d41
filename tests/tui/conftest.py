"""Fixtures: a client that pretends, and a dashboard over it with a clock that stands."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any, cast

import pytest
from fake_client import NOW_MS, PretendClient
from tui_driver import Hands, Open

from ffd.client.client import Client
from ffd.tui.app import Dashboard


@pytest.fixture
def client() -> PretendClient:
    return PretendClient()


@pytest.fixture(autouse=True)
def utc(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "UTC")
    monkeypatch.delenv("NO_COLOR", raising=False)
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.fixture
def dashboard(client: PretendClient) -> Open:
    """`async with dashboard((180, 48)) as hands`: a dashboard at 13:33:20, with the list of workflows."""

    @asynccontextmanager
    async def opened(size: tuple[int, int] = (120, 24), **more: Any) -> AsyncIterator[Hands]:
        more = {"start": "workflows", **more}
        app = Dashboard(cast(Client, client), name="prod-a", now_ms=lambda: NOW_MS, **more)
        async with app.run_test(size=size) as pilot:
            hands = Hands(app, pilot)
            await hands.rest()
            yield hands

    return opened
