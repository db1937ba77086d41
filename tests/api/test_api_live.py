"""Tests for live pages, which stream a full page followed by its changes and are shared between watchers."""

import time
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import anyio
import msgspec
import pytest
from support.api.scripted import FixedAuth, ScriptedEngine, served

from ffd.api.access import Access
from ffd.api.limits import ApiLimits
from ffd.api.operations import live_pages
from ffd.api.operations.live_pages import LivePages, LiveQuery, Metered
from ffd.client.live_client import LivePage
from ffd.core.pages import GpuPage, ItemPage, NodePage, QueuePage, SharePage, TaskPage, WorkflowPage
from ffd.errors import Refusal, Unavailable
from ffd.plugins.ports import Principal

pytestmark = [pytest.mark.anyio, pytest.mark.process]


@pytest.fixture(autouse=True)
def disable_throttling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_pages, "MAX_REFRESHES_PER_S", 1_000)
    monkeypatch.setattr(live_pages, "CPU_SHARE", 1.0)


def names(page: LivePage[Any]) -> list[str]:
    return [row.name for row in page.rows]


async def test_live_page_sends_all_rows_then_only_changes(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        engine = daemon.engine
        for name in ("a", "b", "c"):
            engine.add(name)
        async with aclosing(client.live(WorkflowPage, limit=2)) as pages:  # type: ignore[type-var]
            page = await anext(pages)
            assert (names(page), page.changed, page.gap) == (["c", "b"], (0, 1), False)
            engine.pages[2] = msgspec.structs.replace(engine.pages[2], state="failed", number=7)
            engine.pages[3] = msgspec.structs.replace(engine.pages[3], number=8)  # a new commit number is not a change
            engine.commit({"kind": "X"})
            page = await anext(pages)
            assert ([row.state for row in page.rows], page.changed, page.number) == (["running", "failed"], (1,), 1)
            engine.add("d")
            engine.commit({"kind": "X"})
            page = await anext(pages)
            assert (names(page), page.changed) == (["d", "c"], (0,))
            engine.pages.clear()
            engine.commit({"kind": "X"})
            assert (await anext(pages)).rows == ()


async def test_each_list_type_returns_its_rows(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        daemon.engine.nodes_count = 3
        workflow = daemon.engine.add("z", state="running", priority=9)
        daemon.engine.add("y", state="running", priority=3)
        daemon.engine.add("x", state="failed")
        daemon.engine.add_task(workflow.id, "t", items=5)

        async def first(*args: Any, **kwargs: Any) -> list[Any]:
            async with aclosing(client.live(*args, **kwargs)) as pages:
                return list((await anext(pages)).rows)

        assert [row.name for row in await first(WorkflowPage, order="priority")] == ["y", "z"]
        assert [row.name for row in await first(WorkflowPage, order="name", skip=1)] == ["z"]
        assert [row.name for row in await first(WorkflowPage, after="3")] == ["y", "z"]
        assert [row.name for row in await first(TaskPage, "z")] == ["t"]
        assert [row.item for row in await first(ItemPage, "z", "t", after="1", limit=2)] == [2, 3]
        assert [row.name for row in await first(NodePage, after="n1", limit=9)] == ["n2", "n3"]
        assert [row.position for row in await first(QueuePage, skip=1)] == [2]
        assert [row.model for row in await first(GpuPage)] == ["H100"]
        assert "team" in [row.tenant for row in await first(SharePage)]
        for query, field in (({"order": "size"}, "order"), ({"after": "x"}, "after"), ({"states": ["odd"]}, "state")):
            with pytest.raises(Refusal) as raised:
                await first(WorkflowPage, **query)
            assert raised.value.field == field


async def test_pages_are_not_shared_across_different_project_access(tmp_path: Path) -> None:
    engine = ScriptedEngine(tmp_path)
    engine.add("a", "mine")
    engine.add("b", "secret")
    pages = LivePages()

    async def seen(*projects: str) -> bytes:
        access = Access(engine, Principal("u", projects=projects), ApiLimits())  # type: ignore[arg-type]
        async with aclosing(pages.watch(access, LiveQuery(list="workflows"))) as updates:  # type: ignore[type-var]
            return bytes((await anext(updates)).rows_json)

    async with aclosing(
        pages.watch(Access(engine, Principal("all"), ApiLimits()), LiveQuery(list="workflows"))
    ) as all_:  # type: ignore
        assert b"secret" in (await anext(all_)).rows_json
        assert b"secret" not in await seen("mine")
        assert b"mine" in await seen("mine")
        assert await seen() == b"[]"


async def test_page_is_shared_by_watchers_and_released_after_the_last(tmp_path: Path) -> None:
    engine, reads = ScriptedEngine(tmp_path), 0
    engine.add("a")
    access = Access(engine, Principal("u"), ApiLimits())  # type: ignore[arg-type]
    pages = LivePages()
    listed = engine.workflows

    async def workflows(query: Any) -> Any:
        nonlocal reads
        reads += 1
        return await listed(query)

    engine.workflows = workflows  # type: ignore[method-assign]
    updates = [pages.watch(access, LiveQuery(list="workflows")) for _ in range(50)]
    for update in updates:
        await anext(update)
    assert (reads, engine.watchers_count) == (1, 1)
    engine.add("b")
    engine.commit({"kind": "X"})
    received: list[Any] = []

    async def take(update: AsyncIterator[Any]) -> None:
        received.append(await anext(update))

    async with anyio.create_task_group() as group:
        for update in updates:
            group.start_soon(take, update)
    assert reads == 2
    assert len(received) == 50 and all(update is received[0] for update in received)
    for update in updates:
        await update.aclose()  # type: ignore[attr-defined]
    assert engine.watchers_count == 0


async def test_slow_reader_gets_the_full_page_and_a_gap(tmp_path: Path) -> None:
    engine = ScriptedEngine(tmp_path)
    access = Access(engine, Principal("u"), ApiLimits())  # type: ignore[arg-type]
    pages = LivePages()
    slow, quick = (pages.watch(access, LiveQuery(list="workflows")) for _ in range(2))
    await anext(slow)
    await anext(quick)
    for name in ("a", "b", "c"):
        engine.add(name)
        engine.commit({"kind": "X"})
        update = await anext(quick)
        assert (len(msgspec.json.decode(update.rows_json)), update.gap) == (1, False)
    update = await anext(slow)
    assert (list(update.keys), len(msgspec.json.decode(update.rows_json)), update.gap) == (["3", "2", "1"], 3, True)
    await slow.aclose()  # type: ignore[attr-defined]
    await quick.aclose()  # type: ignore[attr-defined]


async def test_page_is_sent_again_after_a_restart(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        daemon.engine.add("a")
        async with aclosing(client.live(WorkflowPage)) as pages:  # type: ignore[type-var]
            assert not (await anext(pages)).gap
            daemon.engine.fail = Unavailable("no leader")
            daemon.engine.commit({"kind": "X"})
            async with anyio.create_task_group() as group:
                group.start_soon(_expect_gap, pages)
                await anyio.wait_all_tasks_blocked()
                daemon.engine.fail = None


async def _expect_gap(pages: AsyncIterator[LivePage[Any]]) -> None:
    page = await anext(pages)
    assert (names(page), page.changed, page.gap) == (["a"], (), True)


@pytest.mark.safety
async def test_revoking_a_token_ends_its_live_pages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ffd.api.server_context.REAUTH_INTERVAL_S", 0.01)
    auth = FixedAuth(Principal("u"))
    async with served(tmp_path, auth=auth) as daemon, daemon.client() as client:
        pages = client.live(WorkflowPage)
        await anext(pages)
        auth.principal = None
        with pytest.raises(Refusal, match="unknown token"):
            await anext(pages)


async def test_metering_excludes_time_spent_in_other_coroutines() -> None:
    spent: list[float] = []
    event = anyio.Event()

    async def others() -> None:
        until = time.thread_time() + 0.05
        while time.thread_time() < until:
            pass
        event.set()

    async with anyio.create_task_group() as group:
        group.start_soon(others)
        await Metered(_wait(event), spent.append)
    assert len(spent) >= 2 and sum(spent) < 0.05


async def _wait(event: anyio.Event) -> None:
    await event.wait()
