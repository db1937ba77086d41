"""Test that every client finds workflows by label and period, whichever part of the daemon can filter them."""

import random
from contextlib import asynccontextmanager
from functools import partial

import anyio
import click
import pytest
from msgspec.structs import replace

import ffd.aio
from ffd.cli.session import read_labels
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.daemon.jobs.retention import Retention
from ffd.daemon.queries import archive
from ffd.daemon.queries.history_migration import migrate_history
from ffd.errors import Refusal
from ffd.host.config import settings
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.sdk.calls import join
from ffd.sdk.run_calls import WORKFLOWS

pytestmark = pytest.mark.anyio

FILTERS = ({"team": "a"}, {"team": "b", "x": "1=2"}, {"a=b": "é"}, {"x": ""}, {"team": "none"}, {})


@pytest.fixture(autouse=True)
def only_manual_sweeps(monkeypatch):
    monkeypatch.setattr(Retention, "run", lambda self: anyio.Event().wait())


@asynccontextmanager
async def running(directory):
    tables = {
        "daemon": {"state_dir": str(directory), "runtime": "virtual", "pretend": "2x8:H100"},
        "archive": {"enabled": True},
        "telemetry": {"log_level": "error"},
    }
    async with bootstrap.running(settings.build(tables, "")) as daemon, await Client.connect(daemon.address) as client:
        yield daemon, client


async def finish_workflows(client, count):
    """Run workflows with random labels, and return their pages, newest first."""
    rng = random.Random(1)
    source = b"name: w\nttl: 1ms\nlabels: {team: a}\ntasks: {t: {run: 'true'}}"
    for _ in range(count):
        accepted = await client.submit(source, labels=rng.choice((*FILTERS[1:4], {})))
        async for _ in client.watch(accepted.handle, token="0.0"):
            pass
    return await client.list()


def having(pages, labels, limit=100):
    return [page.id for page in pages if labels.items() <= page.labels.items()][:limit]


@pytest.mark.parametrize("filtered_by", ["store", "daemon"])
async def test_labels_select_the_same_workflows(tmp_path, monkeypatch, filtered_by):
    """Filtering falls to the daemon if a plugin's store ignores labels."""
    list_workflows = SqliteStore.list_workflows
    if filtered_by == "daemon":
        plain = partial(replace, labels=(), since_at_ms=0, until_at_ms=0)
        monkeypatch.setattr(SqliteStore, "list_workflows", lambda self, query: list_workflows(self, plain(query)))
    async with running(tmp_path) as (daemon, client):
        pages, sdk = await finish_workflows(client, 12), ffd.aio.connect(daemon.address)
        for labels in FILTERS:
            for limit in (1, 2, 100):
                expected = having(pages, labels, limit)
                assert [page.id for page in await client.list(labels=labels, limit=limit)] == expected
                assert [int(run.handle[2:]) for run in await sdk.runs(labels=labels, limit=limit)] == expected
        period = {"since_at_ms": pages[8].ended_at_ms, "until_at_ms": pages[3].accepted_at_ms}
        expected = [
            page.id
            for page in pages
            if page.ended_at_ms >= period["since_at_ms"] and page.accepted_at_ms <= period["until_at_ms"]
        ]
        assert [page.id for page in await client.list(limit=3, **period)] == expected[:3]
        assert [
            page["id"] for page in (await join(sdk._calls.ask("GET", WORKFLOWS, **period)))["workflows"]
        ] == expected
        if filtered_by == "store":
            with pytest.raises(Refusal, match="KEY=VALUE"):
                await join(sdk._calls.ask("GET", WORKFLOWS, label="team"))
            with pytest.raises(Refusal, match="number of labels"):
                await client.list(labels={str(number): "" for number in range(65)})


@pytest.mark.parametrize("filtered_by", ["store", "daemon"])
async def test_a_part_of_the_handle_selects_the_same_workflows(tmp_path, monkeypatch, filtered_by):
    list_workflows = SqliteStore.list_workflows
    if filtered_by == "daemon":
        plain = partial(replace, contains="")
        monkeypatch.setattr(SqliteStore, "list_workflows", lambda self, query: list_workflows(self, plain(query)))
    async with running(tmp_path) as (daemon, client):
        pages, sdk = await finish_workflows(client, 12), ffd.aio.connect(daemon.address)
        for part in ("W.1", ".2", "w_1", "%", "é"):
            having_part = [page for page in pages if part.lower() in page.handle]
            for limit in (1, 2, 100):
                over_http = await join(sdk._calls.ask("GET", WORKFLOWS, contains=part, limit=limit))
                assert [page["id"] for page in over_http.get("workflows", ())] == having(having_part, {}, limit)
                for labels in ({}, {"team": "a"}):
                    listed = await client.list(contains=part, labels=labels, limit=limit)
                    assert [page.id for page in listed] == having(having_part, labels, limit)
        nodes = await join(sdk._calls.ask("GET", "/api/v1/nodes", contains="E-0001"))
        assert [node["name"] for node in nodes["nodes"]] == ["node-0001"]


@pytest.mark.full
async def test_archived_labels_are_indexed_once_and_then_need_no_download(tmp_path, monkeypatch):
    async def check(client, pages):
        for labels in FILTERS:
            assert [page.id for page in await client.list(archived=True, labels=labels)] == having(pages, labels)

    async with running(tmp_path) as (daemon, client):
        pages = await finish_workflows(client, 8)
        with monkeypatch.context() as patch:  # as before storage format 7
            patch.setattr(daemon.daemon._deps.clock, "wall_ms", lambda: pages[0].ended_at_ms + 1)
            patch.setattr(archive, "label_keys_of", lambda listing, rows: None)
            await Retention(daemon.daemon._deps, daemon.daemon.engine).sweep()
        await check(client, pages)
    (hidden,) = tmp_path.glob("blobs/archive/0/1-*.gz")
    content = hidden.read_bytes()
    hidden.write_bytes(b"damaged")
    for unindexed in ([1], []):
        async with running(tmp_path) as (daemon, client):
            deps, term = daemon.daemon._deps, daemon.daemon.engine.term
            await migrate_history(deps, term._lease_guard.lease, term.archive)
            assert await deps.store.archived_without_labels(99, 99) == unindexed
            hidden.write_bytes(content)
            await check(client, pages)
    async with running(tmp_path) as (daemon, client):
        monkeypatch.delattr(archive.Archive, "_load")
        assert await client.list(archived=True, labels={"team": "none"}) == []


async def test_a_search_by_label_lists_a_workflow_whose_file_is_damaged(tmp_path, monkeypatch):
    async with running(tmp_path) as (daemon, client):
        pages = await finish_workflows(client, 4)
        monkeypatch.setattr(daemon.daemon._deps.clock, "wall_ms", lambda: pages[0].ended_at_ms + 1)
        await Retention(daemon.daemon._deps, daemon.daemon.engine).sweep()
    for path in tmp_path.glob("blobs/archive/0/*.gz"):
        path.write_bytes(b"damaged")
    async with running(tmp_path) as (daemon, client):
        for labels in FILTERS:
            listed = await client.list(archived=True, labels=labels)
            assert [page.id for page in listed] == having(pages, labels)
            assert all("damaged" in page.description for page in listed)


def test_the_command_line_rejects_two_values_of_one_label():
    assert read_labels(None, None, ("a=1", "b=1=2", "a=1")) == {"a": "1", "b": "1=2"}
    with pytest.raises(click.BadParameter, match="two values"):
        read_labels(None, None, ("a=1", "a=2"))
