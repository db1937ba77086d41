"""Who may see and do what: projects, permissions, streams that outlive a right."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path

import anyio
import pytest
from grpclib.exceptions import GRPCError
from scripted import HELLO, Fixed, channel, served

from ffd.api import server_context
from ffd.api.inflight import RequestTracker
from ffd.api.limits import ApiLimits
from ffd.core.pages import HoldPage
from ffd.errors import Refusal
from ffd.plugins.ports import Principal
from ffd.proto.ffd.v1 import workflows_pb2 as pb
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub
from ffd.protocol.shapes import EventBatch

pytestmark = pytest.mark.anyio


async def test_a_project_is_named_like_a_tenant(tmp_path: Path) -> None:
    """Else there would be tenants that nobody can give a quota."""
    async with served(tmp_path) as found, found.client() as client:
        for wrong in ("a//b", "a/../b", "a/", "/", "../a", "a b", "a/b" * 100):
            with pytest.raises(Refusal) as refusal:
                await client.submit(HELLO, project=wrong)
            assert refusal.value.field == "project"
        assert (await client.submit(HELLO, project="Team-1/llm.x")).project == "Team-1/llm.x"


async def test_a_user_sees_its_own_projects_alone(tmp_path: Path) -> None:
    auth = Fixed(Principal("u", projects=("mine", "ours")))
    async with served(tmp_path, auth=auth) as found, found.client() as client:
        for name, project in (("a", "mine"), ("b", "secret"), ("c", "ours"), ("a", "secret")):
            found.engine.add(name, project)
        assert [page.name for page in await client.list()] == ["c", "a"]
        assert await client.list(project="secret") == []
        assert (await client.get("a")).project == "mine"  # not the newer one of another project
        for call in (client.get("b"), client.get("2"), client.cancel("b.2"), client.story("b")):
            with pytest.raises(Refusal) as refusal:
                await call
            assert refusal.value.code == "not_found"
            assert "secret" not in refusal.value.hint
        with pytest.raises(Refusal) as refusal:
            await client.submit(HELLO)
        assert refusal.value.code == "forbidden"
        assert refusal.value.message == "u may not use the project default"  # which nobody has named
        assert (await client.submit(HELLO, project="ours")).project == "ours"
        (others,) = await client.queue()
        assert (others.position, others.project, others.head, others.gang, others.waiting_count) == (1, "", "", "", 2)
        assert await client.queue("default") == [], "not its own"
        detail = await client.node("n1")
        assert detail.holds == (HoldPage(replica_count=4, gpus=(0, 1, 2, 3)),), "who holds it is not told"
        assert (await client.why("a", what_if=("gpus=1",))).hints == ("gpus=1", "seen: ['mine', 'ours']")


async def test_a_user_watches_its_own_projects_alone(tmp_path: Path) -> None:
    """Without naming one: all of its own. Naming one of others is refused, whether it exists or not (S23)."""
    auth = Fixed(Principal("u", projects=("mine", "research")))
    async with served(tmp_path, auth=auth) as found, found.client() as client:
        for name, project in (("a", "mine"), ("b", "secret"), ("c", "research/llm"), ("d", "research")):
            found.engine.commit({"kind": "X", "workflow": found.engine.add(name, project).id}, {"kind": "NodesChanged"})

        async def seen(project: str) -> list[int]:
            batches = client.events(token="0.0", project=project, follow=False)
            return [event.workflow_id async for batch in batches for event in batch.events]

        assert await seen("") == [1, 3, 4]
        assert await seen("research/") == [3, 4]
        assert await seen("research") == [4]
        assert [page.events[0].workflow async for page in client.watch(token="0.0", follow=False) if page.events] == [
            1, 3, 4,
        ]  # fmt: skip
        for project in ("secret", "nothing", "secret/", "rese"):
            with pytest.raises(Refusal, match=f"u may not use the project {project.rstrip('/')}"):
                await seen(project)
    async with served(tmp_path, auth=Fixed(Principal("nobody", projects=()))) as found, found.client() as client:
        with pytest.raises(Refusal, match="may not use any project"):
            await anext(client.watch(token="0.0"))


async def test_an_open_stream_ends_with_the_rights_of_its_caller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_context, "REAUTH_INTERVAL_S", 0.01)
    auth = Fixed(Principal("u", projects=("mine", "ours")))
    async with served(tmp_path, auth=auth) as found, found.client() as client:
        found.engine.commit({"kind": "X", "workflow": found.engine.add("a", "ours").id})
        batches = client.events(token="0.0")
        assert (await anext(batches)).events[0].workflow_id == 1
        auth.principal = Principal("u", projects=("mine",))  # the client calls again by itself
        found.engine.watching = anyio.Event()
        async with anyio.create_task_group() as group:
            group.start_soon(_expect_end, batches)
            await found.engine.watching.wait()
            found.engine.commit({"kind": "X", "workflow": 1})  # not for this caller any more
            auth.principal = None


async def _expect_end(batches: AsyncIterator[EventBatch]) -> None:
    with pytest.raises(Refusal, match="unknown token"):
        await anext(batches)


async def test_one_team_does_not_keep_others_from_watching() -> None:
    """All streams may be one team's; who has fewer takes one from who has most, until they have the same."""
    traffic, ends = RequestTracker(ApiLimits(watchers_count=4)), list[str]()

    async def watch(team: str) -> None:
        try:
            with traffic.stream(team):
                await anyio.sleep_forever()
        except Refusal as refusal:
            ends.append(f"{team}: {refusal.message}")

    async with anyio.create_task_group() as group:
        for team in ("llm", "llm", "llm", "llm", "llm", "robotics", "robotics", "robotics", "vision"):
            group.start_soon(watch, team)
            await anyio.wait_all_tasks_blocked()
        group.cancel_scope.cancel()
    others = "others want to watch, too, and your team has most of limits.watchers_count (4)"
    full = "there are already limits.watchers_count (4)"
    assert ends == [f"llm: {full}", f"llm: {others}", f"llm: {others}", f"robotics: {full}", f"llm: {others}"]


async def test_a_client_can_ask_what_it_may_do(tmp_path: Path) -> None:
    auth = Fixed(Principal("u", projects=("mine",), permissions=("read",)))
    async with served(tmp_path, auth=auth) as found, found.client() as client:
        caller = await client.whoami()
        assert (caller.name, caller.permissions, caller.projects) == ("u", ("read",), ("mine",))
        assert "get" in caller.verbs and "cancel" not in caller.verbs
        with pytest.raises(Refusal, match="cancel requires the permission write, u has read"):
            await client.cancel("a")


async def test_events_have_the_form_that_is_asked_for(tmp_path: Path) -> None:
    async with served(tmp_path) as found, channel(found) as connection:
        found.engine.add()
        found.engine.commit({"kind": "X", "workflow": 1})
        stub = WorkflowsStub(connection)
        for version, field in ((0, "kind"), (1, "type")):
            story = await stub.Story(pb.StoryRequest(ref="1", token="0.0", version=version))
            (watched, *_) = await stub.Watch(pb.WatchRequest(token="0.0", version=version, until_now=True))
            for message in (story, watched):
                assert json.loads(message.events_json)[0][field] == "X"
        with pytest.raises(GRPCError, match="there are no events of version 2"):
            await stub.Story(pb.StoryRequest(ref="1", version=2))


async def test_a_project_is_a_tree_for_its_token(tmp_path: Path) -> None:
    auth = Fixed(Principal("lead", projects=("research",)))
    async with served(tmp_path, auth=auth) as found, found.client() as client:
        for name, project in (("a", "research"), ("b", "research/llm"), ("c", "research2"), ("d", "rese")):
            found.engine.add(name, project)
        assert [page.name for page in await client.list()] == ["b", "a"]
        assert [page.name for page in await client.list(project="research/llm")] == ["b"]
        assert (await client.get("b")).project == "research/llm"
        for name in ("c", "d"):
            with pytest.raises(Refusal, match="there is no workflow"):
                await client.get(name)
        assert (await client.why("a")).hints == ("seen: ['research', 'research/llm']",)
        assert (await client.submit(HELLO, project="research/vision/x")).project == "research/vision/x"
        with pytest.raises(Refusal, match="may not use"):
            await client.submit(HELLO, project="research2")
        for name in ("research/", "research//llm", "research/.x", f"research/{'x' * 256}"):
            with pytest.raises(Refusal, match="not a project's name"):
                await client.submit(HELLO, project=name)
