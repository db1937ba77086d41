"""Test lists that need several pages: they are complete, and a later page does not repeat the work of the first."""

from contextlib import asynccontextmanager

import anyio
import pytest

import ffd.aio
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.daemon.queries import attempt_histories
from ffd.host.config import settings
from ffd.sdk import run_calls
from ffd.views.attempts import Histories

pytestmark = pytest.mark.anyio

PAGE_COUNT = 5


@asynccontextmanager
async def running(directory, **limits):
    tables = {"daemon": {"state_dir": str(directory), "runtime": "virtual"}, "limits": limits}
    async with bootstrap.running(settings.build(tables, "")) as daemon, await Client.connect(daemon.address) as client:
        yield daemon, client


async def finish(client):
    while (await client.status()).workflow_count:
        await anyio.sleep(0.01)


@pytest.fixture
def noted(monkeypatch):
    """Make a full page small, and collect the events that attempt histories read."""
    monkeypatch.setattr(attempt_histories, "PAGE_COUNT", PAGE_COUNT)
    monkeypatch.setattr(attempt_histories, "READ_AHEAD_COUNT", 10 * PAGE_COUNT)
    events = []
    note = Histories.note
    monkeypatch.setattr(Histories, "note", lambda self, at_ms, new: (events.extend(new), note(self, at_ms, new)))
    return events


async def page_after(client, item):
    return await client.items("w", "t", after=item, limit=PAGE_COUNT, history=True)


@pytest.mark.parametrize(("items_count", "passes_count"), [(4, 1), (48, 1), (50, 1), (53, 2), (100, 2)])
async def test_ten_pages_of_items_share_one_pass_over_the_event_log(tmp_path, noted, items_count, passes_count):
    async with running(tmp_path) as (_, client):
        await client.submit(f"name: w\ntasks: {{t: {{run: x, foreach: 'range({items_count})'}}}}".encode())
        await finish(client)
        expected = await client.items("w", "t", history=True)
        one_pass_count = len(noted)
        noted.clear()
        listed = []
        while page := await page_after(client, len(listed) - 1):
            listed += page
    assert [page.attempts for page in listed] == [page.attempts for page in expected]
    assert [len(page.attempts) for page in listed] == [1] * items_count
    assert len(noted) == passes_count * one_pass_count > 0


async def test_a_later_page_has_the_attempts_that_ran_since_the_first(tmp_path, noted):
    async with running(tmp_path) as (_, client):
        await client.submit(b"name: w\ntasks: {t: {run: x, foreach: 'range(10)', env: {VIRTUAL_EXIT: '1'}}}")
        await finish(client)
        await page_after(client, -1)
        await client.retry("w")
        await finish(client)
        second = await page_after(client, PAGE_COUNT - 1)
        expected = (await client.items("w", "t", history=True))[PAGE_COUNT:]
    assert [page.attempts for page in second] == [page.attempts for page in expected]
    assert max(len(page.attempts) for page in second) == 2


@pytest.mark.parametrize("limit", [2, 3, 7, 8, run_calls.PAGE_COUNT + 1])
async def test_sdk_lists_more_runs_than_one_page_has(tmp_path, limit):
    async with running(tmp_path, page_count=3) as (daemon, client):
        await client.submit_many([b"name: w\ntasks: {t: {run: x}}"] * 8)
        runs = await ffd.aio.connect(daemon.address).runs(limit=limit)
    assert [run.handle for run in runs] == [f"w.{number}" for number in range(8, 0, -1)][:limit]
