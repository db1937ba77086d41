"""Tests for project isolation, permissions and revoking access to open streams."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import anyio
import pytest
from grpclib.exceptions import GRPCError
from support.api.scripted import HELLO, FixedAuth, channel, served

from ffd.api import server_context
from ffd.api.connections.inflight import RequestTracker
from ffd.api.limits import ApiLimits
from ffd.core.pages import HoldPage
from ffd.errors import Refusal
from ffd.plugins.ports import Principal
from ffd.proto.ffd.v1 import workflows_pb2 as pb
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub
from ffd.protocol.shapes import EventBatch

pytestmark = [pytest.mark.anyio, pytest.mark.process, pytest.mark.safety]


async def test_project_name_must_be_a_valid_tenant_name(tmp_path: Path) -> None:
    """Otherwise a submission could create a tenant whose quota cannot be set."""
    async with served(tmp_path) as daemon, daemon.client() as client:
        for wrong in ("a//b", "a/../b", "a/", "/", "../a", "a b", "a/b" * 100):
            with pytest.raises(Refusal) as raised:
                await client.submit(HELLO, project=wrong)
            assert raised.value.field == "project"
        assert (await client.submit(HELLO, project="Team-1/llm.x")).project == "Team-1/llm.x"


async def test_user_sees_only_their_own_projects(tmp_path: Path) -> None:
    auth = FixedAuth(Principal("u", projects=("mine", "ours")))
    async with served(tmp_path, auth=auth) as daemon, daemon.client() as client:
        for name, project in (("a", "mine"), ("b", "secret"), ("c", "ours"), ("a", "secret")):
            daemon.engine.add(name, project)
        assert [page.name for page in await client.list()] == ["c", "a"]
        assert await client.list(project="secret") == []
        assert (await client.get("a")).project == "mine"  # ignores the newer workflow in another project
        for call in (client.get("b"), client.get("2"), client.cancel("b.2"), client.story("b")):
            with pytest.raises(Refusal) as raised:
                await call
            assert raised.value.code == "not_found"
            assert "secret" not in raised.value.hint
        with pytest.raises(Refusal) as raised:
            await client.submit(HELLO)
        assert raised.value.code == "forbidden"
        assert raised.value.message == "u does not have access to project default"  # the request named no project
        assert (await client.submit(HELLO, project="ours")).project == "ours"
        (others,) = await client.queue()
        assert (others.position, others.project, others.head, others.gang, others.waiting_count) == (1, "", "", "", 2)
        assert await client.queue("default") == [], "the user has no access to this project"
        detail = await client.node("n1")
        assert detail.holds == (HoldPage(replica_count=4, gpus=(0, 1, 2, 3)),), "allocations are anonymized"
        assert (await client.why("a", what_if=("gpus=1",))).hints == ("gpus=1", "seen: ['mine', 'ours']")


async def test_user_watches_only_their_own_projects(tmp_path: Path) -> None:
    """A watch covers all the user's projects by default. Other projects are rejected, existing or not (S23)."""
    auth = FixedAuth(Principal("u", projects=("mine", "research")))
    async with served(tmp_path, auth=auth) as daemon, daemon.client() as client:
        for name, project in (("a", "mine"), ("b", "secret"), ("c", "research/llm"), ("d", "research")):
            daemon.engine.commit(
                {"kind": "X", "workflow": daemon.engine.add(name, project).id}, {"kind": "NodesChanged"}
            )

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
            with pytest.raises(Refusal, match=f"u does not have access to project {project.rstrip('/')}"):
                await seen(project)
    async with served(tmp_path, auth=FixedAuth(Principal("nobody", projects=()))) as daemon, daemon.client() as client:
        with pytest.raises(Refusal, match="does not have access to any project"):
            await anext(client.watch(token="0.0"))


async def test_open_stream_ends_when_access_is_revoked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_context, "REAUTH_INTERVAL_S", 0.01)
    auth = FixedAuth(Principal("u", projects=("mine", "ours")))
    async with served(tmp_path, auth=auth) as daemon, daemon.client() as client:
        daemon.engine.commit({"kind": "X", "workflow": daemon.engine.add("a", "ours").id})
        batches = client.events(token="0.0")
        assert (await anext(batches)).events[0].workflow_id == 1
        auth.principal = Principal("u", projects=("mine",))  # the client reconnects automatically
        daemon.engine.watching = anyio.Event()
        async with anyio.create_task_group() as group:
            group.start_soon(_expect_end, batches)
            await daemon.engine.watching.wait()
            daemon.engine.commit({"kind": "X", "workflow": 1})  # no longer visible to this caller
            auth.principal = None


async def _expect_end(batches: AsyncIterator[EventBatch]) -> None:
    with pytest.raises(Refusal, match="unknown token"):
        await anext(batches)


async def test_one_team_cannot_monopolize_streams() -> None:
    """At the limit, a new stream evicts one from the team with the most streams, until the teams are even."""
    tracker, errors = RequestTracker(ApiLimits(watchers_count=4)), list[str]()

    async def watch(team: str) -> None:
        try:
            with tracker.stream(team):
                await anyio.sleep_forever()
        except Refusal as refusal:
            errors.append(f"{team}: {refusal.message}")

    async with anyio.create_task_group() as group:
        for team in ("llm", "llm", "llm", "llm", "llm", "robotics", "robotics", "robotics", "vision"):
            group.start_soon(watch, team)
            await anyio.wait_all_tasks_blocked()
        group.cancel_scope.cancel()
    evicted = (
        "this stream was closed so that another team could open one, "
        "because the daemon reached limits.watchers_count (4)"
    )
    full = "the number of open streams has reached limits.watchers_count (4)"
    assert errors == [f"llm: {full}", f"llm: {evicted}", f"llm: {evicted}", f"robotics: {full}", f"llm: {evicted}"]


async def test_whoami_reports_the_callers_permissions(tmp_path: Path) -> None:
    auth = FixedAuth(Principal("u", projects=("mine",), permissions=("read",)))
    async with served(tmp_path, auth=auth) as daemon, daemon.client() as client:
        caller = await client.whoami()
        assert (caller.name, caller.permissions, caller.projects) == ("u", ("read",), ("mine",))
        assert "get" in caller.verbs and "cancel" not in caller.verbs
        with pytest.raises(Refusal, match="cancel requires the write permission, but u has read"):
            await client.cancel("a")


async def test_events_use_the_requested_version(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, channel(daemon) as connection:
        daemon.engine.add()
        daemon.engine.commit({"kind": "X", "workflow": 1})
        stub = WorkflowsStub(connection)
        for version, field in ((0, "kind"), (1, "type")):
            history = await stub.Story(pb.StoryRequest(ref="1", token="0.0", version=version))
            (watched, *_) = await stub.Watch(pb.WatchRequest(token="0.0", version=version, until_now=True))
            for message in (history, watched):
                assert json.loads(message.events_json)[0][field] == "X"
        with pytest.raises(GRPCError, match="unsupported event format version 2"):
            await stub.Story(pb.StoryRequest(ref="1", version=2))


async def test_project_access_includes_subprojects(tmp_path: Path) -> None:
    auth = FixedAuth(Principal("lead", projects=("research",)))
    async with served(tmp_path, auth=auth) as daemon, daemon.client() as client:
        for name, project in (("a", "research"), ("b", "research/llm"), ("c", "research2"), ("d", "rese")):
            daemon.engine.add(name, project)
        assert [page.name for page in await client.list()] == ["b", "a"]
        assert [page.name for page in await client.list(project="research/llm")] == ["b"]
        assert (await client.get("b")).project == "research/llm"
        for name in ("c", "d"):
            with pytest.raises(Refusal, match="there is no run"):
                await client.get(name)
        assert (await client.why("a")).hints == ("seen: ['research', 'research/llm']",)
        assert (await client.submit(HELLO, project="research/vision/x")).project == "research/vision/x"
        with pytest.raises(Refusal, match="does not have access to"):
            await client.submit(HELLO, project="research2")
        for name in ("research/", "research//llm", "research/.x", f"research/{'x' * 256}"):
            with pytest.raises(Refusal, match="invalid project name"):
                await client.submit(HELLO, project=name)
