"""Tests for Server-Sent Events over a real socket: resumption, limits and shutdown."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import anyio
import pytest
from support.api.http_api import Http, W, http
from support.api.scripted import ScriptedEngine
from support.waiting import eventually_async

from ffd.api.limits import ApiLimits
from ffd.core.model import AttemptId

pytestmark = [pytest.mark.anyio, pytest.mark.process]


class Events:
    """A reader of Server-Sent Events that also collects comment lines."""

    def __init__(self, reply: aiohttp.ClientResponse) -> None:
        self._lines = reply.content
        self.comments: list[str] = []

    async def next(self) -> dict[str, Any]:
        event: dict[str, Any] = {}
        while True:
            line = (await self._lines.readline()).decode().rstrip("\n")
            if line.startswith(":"):
                self.comments.append(line)
            elif line:
                name, _, value = line.partition(": ")
                event[name] = json.loads(value) if name == "data" else value
            elif event:
                return event


@asynccontextmanager
async def stream(api: Http, path: str, last: str = "") -> AsyncIterator[Events]:
    headers = {"Accept": "text/event-stream", **({"Last-Event-ID": last} if last else {})}
    async with api.session.get(api.daemon.http + path, headers=headers) as reply:
        assert (reply.status, reply.content_type) == (200, "text/event-stream")
        yield Events(reply)


async def test_events_are_streamed_and_resumed(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        engine = api.daemon.engine
        engine.add()
        engine.commit({"kind": "A", "workflow": 1}, {"kind": "B", "workflow": 1})
        async with stream(api, W + "/hello/events?token=0.0") as events:
            first = await events.next()
            assert (first["event"], first["id"]) == ("events", "1.9")
            assert [event["kind"] for event in first["data"]["events"]] == ["A", "B"]
        engine.commit({"kind": "C", "workflow": 1})
        engine.commit({"kind": "WorkflowEnded", "workflow": 1})
        async with stream(api, W + "/hello/events", last=first["id"]) as events:
            kinds = [(await events.next())["data"]["events"][0]["kind"] for _ in range(2)]
            assert kinds == ["C", "WorkflowEnded"]
            last = await events.next()
            assert last["event"] == "end"
        again = {"Accept": "text/event-stream", "Last-Event-ID": last["id"]}  # browsers reconnect automatically
        await api.request("GET", W + "/hello/events", 204, headers=again)
        page = await api.request("GET", W + "/hello/events?token=0.0")
        assert (page["token"], len(page["events"])) == ("1.9", 2)


async def test_a_gap_is_an_event(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.daemon.engine.add()
        for _ in range(3):
            api.daemon.engine.commit({"kind": "X", "workflow": 1})
        api.daemon.engine.gap_before = 2
        async with stream(api, "/api/v1/events?token=0.0") as events:
            assert (await events.next())["event"] == "gap"
            assert (await events.next())["id"] == "3.9"


async def test_client_disconnect_releases_the_watcher(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        async with stream(api, "/api/v1/events"):
            await api.daemon.engine.watching.wait()
        await eventually_async(lambda: api.daemon.engine.watchers_count == 0)


async def test_idle_stream_sends_heartbeats(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(heartbeat_ms=1)) as api, stream(api, "/api/v1/events") as events:
        reading = asyncio.ensure_future(events.next())
        await eventually_async(lambda: events.comments, lambda comments: comments.count(": alive") >= 2)
        reading.cancel()
        assert events.comments[0] == ": open"


async def test_streams_are_validated_up_front_and_end_on_shutdown(tmp_path: Path) -> None:
    accept = {"Accept": "text/event-stream"}
    async with http(tmp_path, limits=ApiLimits(watchers_count=1)) as api:
        api.daemon.engine.add()
        await api.expect_error(404, "GET", W + "/nope/events", headers=accept)
        await api.expect_error(400, "GET", W + "/hello/logs?cursor=x", headers=accept)
        async with stream(api, "/api/v1/events") as events:
            problem = await api.expect_error(429, "GET", "/api/v1/events", headers=accept)
            assert problem["field"] == "limits.watchers_count"
            assert api.headers["Retry-After"] == "1"
            async with anyio.create_task_group() as group:
                group.start_soon(api.daemon.server.aclose)
                last = await events.next()
        assert (last["event"], last["data"]["code"]) == ("error", "unavailable")


async def test_logs_are_read_and_streamed(tmp_path: Path) -> None:
    engine = ScriptedEngine(tmp_path)
    engine.add()
    engine.add_task(1, "train", replicas=2)
    attempt = AttemptId(1, "train", 0, 1)
    engine.attempt_event("ItemAdmitted", attempt)
    engine.logs.append(attempt, 0, b"one\n\x1b[31m\xff\n")
    engine.logs.append(attempt, 1, b"other\n")
    async with http(tmp_path, engine=engine) as api:
        piece = await api.request("GET", W + "/hello/logs?task=train&offset=4")
        assert (piece["text"], piece["offset"], piece["eof"]) == ("\x1b[31m\ufffd\n", 4, True)
        assert (await api.expect_error(400, "GET", W + "/hello/logs"))["field"] == "task"
        assert (await api.expect_error(400, "GET", W + "/hello/logs?task=train&limit_bytes=99999999"))["field"] == (
            "limits.log_read_bytes"
        )
        seen: dict[int, str] = {0: "", 1: ""}
        async with stream(api, "/api/v1/tasks/hello.1/train/logs/stream") as events:
            while not all(seen.values()):
                event = await events.next()
                for lines in event["data"]["lines"]:
                    seen[lines["rank"]] += lines["text"]
        assert seen == {0: "one\n\x1b[31m\ufffd\n", 1: "other\n"}
        engine.logs.append(attempt, 1, b"more\n")
        engine.attempt_event("AttemptEnded", attempt)
        engine.commit({"kind": "WorkflowEnded", "workflow": 1})
        async with stream(api, W + "/hello/logs", last=event["id"]) as events:
            event = await events.next()
            assert [lines["text"] for lines in event["data"]["lines"]] == ["more\n"]
            assert (await events.next())["event"] == "end"
        await api.expect_error(400, "GET", "/api/v1/tasks/hello/logs/stream")


async def test_oversized_event_id_error_names_the_limit(tmp_path: Path) -> None:
    engine = ScriptedEngine(tmp_path)
    engine.add()
    engine.add_task(1, "a", replicas=9)
    engine.attempt_event("ItemAdmitted", AttemptId(1, "a", 0, 1))
    for rank in range(9):
        engine.logs.append(AttemptId(1, "a", 0, 1), rank, b"x\n")
    async with (
        http(tmp_path, engine=engine, limits=ApiLimits(log_event_id_chars=30)) as api,
        stream(api, W + "/hello/logs") as events,
    ):
        last = await events.next()
        while last["event"] == "log":
            last = await events.next()
        assert (last["event"], last["data"]["field"]) == ("error", "limits.log_event_id_chars")
