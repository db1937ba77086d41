"""Rate limits, and the division of connections, queues and slots between teams."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import anyio
import pytest
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import ConnectionTerminated
from support.api.shared_daemon import WAITS, Shared, shared_daemon

from ffd.api.connections import anonymous_connections, protocol_sniffer, rate_limits
from ffd.api.connections.rate_limits import RateLimits
from ffd.api.connections.team_slots import TeamSlots
from ffd.api.operations import live_pages
from ffd.api.server import ApiServer
from ffd.client.client import Client
from ffd.daemon.failpoints import Failpoints
from ffd.daemon.write_path.inbox import Inbox
from ffd.errors import Refusal, Unavailable
from ffd.host.config.limits import Limits
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.calls import Calls
from ffd.testing.builders import from_yaml, submit

pytestmark = [pytest.mark.anyio, pytest.mark.process]


@asynccontextmanager
async def limited(directory: Path, **limits: int) -> AsyncIterator[tuple[Shared, str]]:
    """Serve a real daemon with these limits, and yield it with the path of its socket."""
    async with shared_daemon(directory) as shared:
        path, daemon = f"{directory}/l", shared.daemon
        options: dict[str, Any] = {"auth": shared.auth, "tokens": shared.minter, "stop": daemon.stop}
        server = ApiServer(daemon.engine, listen=[f"unix:{path}"], limits=Limits(**limits), **options)
        await server.start()
        try:
            yield shared, path
        finally:
            await server.aclose()


async def get(path: str, token: str) -> tuple[int, str, Any]:
    async with (
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(path)) as session,
        session.get("http://localhost/api/v1/workflows", headers={"Authorization": f"Bearer {token}"}) as response,
    ):
        return response.status, response.headers.get("Retry-After", ""), await response.json()


async def open_http2(path: str) -> tuple[H2Connection, asyncio.StreamReader, asyncio.StreamWriter]:
    reader, writer = await asyncio.open_unix_connection(path)
    connection = H2Connection()
    connection.initiate_connection()
    writer.write(connection.data_to_send())
    connection.receive_data(await reader.read(1 << 16))
    return connection, reader, writer


async def goaway_codes(connection: H2Connection, reader: asyncio.StreamReader) -> list[Any]:
    events = connection.receive_data(await reader.read())
    return [event.error_code for event in events if isinstance(event, ConnectionTerminated)]


@pytest.mark.slow
async def test_a_caller_over_its_rate_is_told_to_wait_and_clients_retry(tmp_path: Path) -> None:
    async with limited(tmp_path, caller_requests_count=4) as (_, path):
        answers = await asyncio.gather(*(get(path, "token-ana") for _ in range(12)))
        status, retry_after, problem = max(answers, key=lambda answer: answer[0])
        assert (status, retry_after, problem["field"]) == (429, "1", "limits.caller_requests_count")
        assert 0 < problem["retry_after_ms"] <= 250
        assert (await get(path, "token-old-admin"))[0] == 200
        calls, blobs = Calls(f"unix:{path}", "token-ana", ""), BlobClient(f"unix:{path}", "token-ana", "research")
        async with await Client.connect(f"unix:{path}", token="token-ana") as client:
            results = await asyncio.gather(
                *(client.submit(WAITS, project="research") for _ in range(2)),
                calls.ask("GET", "/api/v1/workflows"),
                asyncio.to_thread(blobs.put, b"data"),
            )
        calls.cut()
        assert sorted(result.workflow for result in results[:2]) == [1, 2]
        assert blobs.sent_bytes == 4


@pytest.mark.safety
async def test_failed_logins_are_limited_but_valid_tokens_from_the_address_work(tmp_path: Path) -> None:
    async with limited(tmp_path, failed_logins_count=2) as (_, path):
        assert [(await get(path, "wrong"))[0] for _ in range(2)] == [401, 401]
        status, retry_after, problem = await get(path, "wrong")
        assert (status, problem["code"]) == (429, "unauthenticated") and 1 < int(retry_after) <= 30
        assert (await get(path, "token-ana"))[0] == 200
        with pytest.raises(Refusal, match="failed_logins_count") as raised:
            async with await Client.connect(f"unix:{path}", token="wrong") as client:
                await client.status()
        assert raised.value.code == "unauthenticated" and raised.value.retry_after_ms > 1_000


async def test_a_team_is_paced_only_while_another_is_active(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s, passed = [100.0], []

    async def sleep(seconds: float) -> None:
        await anyio.lowlevel.checkpoint()
        now_s[0] += seconds

    async def request(team: str) -> None:
        try:
            await rates.wait_for_turn(team)
            passed.append(round(now_s[0] - 100, 3))
        except Unavailable as error:
            assert "team_requests_count" in error.message and error.retry_after_ms == 10_000

    async def flood() -> list[float]:
        passed.clear()
        await asyncio.gather(*(request("research") for _ in range(200)))
        return passed

    monkeypatch.setattr(rate_limits.anyio, "sleep", sleep)
    rates = RateLimits(Limits(team_requests_count=10), lambda: now_s[0])
    assert await flood() == [0] * 200
    await rates.wait_for_turn("robotics")
    assert await flood() == [number / 10 for number in range(101)]  # the others would wait too long
    now_s[0] += rate_limits.TEAM_ACTIVE_S
    assert await flood() == [20] * 200


async def test_queued_requests_pause_for_another_team_and_never_catch_up(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s, passed = [0.0], []
    stalls_s = {2: 1.0}  # the daemon is busy for a second while the third request waits

    async def sleep(seconds: float) -> None:
        await anyio.lowlevel.checkpoint()
        now_s[0] += seconds + stalls_s.pop(len(passed), 0)
        if len(passed) == 4 and seconds == 0.1:
            await rates.wait_for_turn("robotics")

    async def request() -> None:
        await rates.wait_for_turn("research")
        passed.append(round(now_s[0], 3))

    monkeypatch.setattr(rate_limits.anyio, "sleep", sleep)
    rates = RateLimits(Limits(team_requests_count=10), lambda: now_s[0])
    await rates.wait_for_turn("robotics")
    await asyncio.gather(*(request() for _ in range(6)))
    assert passed == [0, 0.1, 1.2, 1.3, 1.406, 1.506]


async def test_connections_without_a_token_make_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(anonymous_connections, "GRACE_S", 0)
    async with limited(tmp_path, connections_count=3) as (_, path):
        async with await Client.connect(f"unix:{path}", token="token-ana") as client:
            await client.status()
            idle = [await open_http2(path) for _ in range(3)]  # one more than the limit leaves
            assert (await get(path, "token-ana"))[0] == 200
            await idle[0][1].read()  # the oldest unauthenticated connection was closed, not the client's older one
            assert not idle[1][1].at_eof()
        for _, _, writer in idle:
            writer.close()


async def test_an_idle_connection_must_authenticate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol_sniffer, "IDLE_TIMEOUT_S", 0.5)
    async with limited(tmp_path) as (_, path):
        connection, reader, writer = await open_http2(path)
        assert await goaway_codes(connection, reader) == [ErrorCodes.NO_ERROR]
        writer.close()


async def test_bulk_stream_resets_get_goaway(tmp_path: Path) -> None:
    headers = [(":method", "POST"), (":scheme", "http"), (":authority", "x"), (":path", "/ffd.v1.Workflows/List")]
    async with limited(tmp_path, connection_streams_count=10) as (_, path):
        connection, reader, writer = await open_http2(path)
        for stream in range(1, 2_000, 2):
            connection.send_headers(stream, headers)
            connection.reset_stream(stream)
        writer.write(connection.data_to_send())
        assert await goaway_codes(connection, reader) == [ErrorCodes.ENHANCE_YOUR_CALM]
        writer.close()
        assert (await get(path, "token-ana"))[0] == 200


async def test_a_team_gets_its_share_of_slots() -> None:
    slots, holders = TeamSlots(4), []

    async def hold(team: str) -> None:
        await slots.acquire(team)
        holders.append(team)

    async with anyio.create_task_group() as group:
        for team in "aaaaaabbb":
            group.start_soon(hold, team)
        await anyio.wait_all_tasks_blocked()
        assert "".join(holders) == "aaaabb"
        for _ in range(3):
            slots.release("a")
        await anyio.wait_all_tasks_blocked()
        assert "".join(holders) == "aaaabba"
        group.cancel_scope.cancel()
    for team in "aabb":
        slots.release(team)
    for _ in range(4):  # the cancelled waiters hold nothing
        await slots.acquire("c")


async def test_a_full_inbox_takes_another_teams_command_in_the_next_batch() -> None:
    inbox, spec = Inbox(6, Failpoints()), from_yaml("name: w\ntasks: {t: {run: x}}")
    async with anyio.create_task_group() as group:
        for project in [*(f"research/p{number}" for number in range(6)), "robotics"]:
            group.start_soon(inbox.ask, submit(spec, project=project))
        await anyio.wait_all_tasks_blocked()
        with pytest.raises(Unavailable, match="inbox_count"):
            await inbox.ask(submit(spec, project="research"))
        taken: list[Any] = await inbox.take(3)
        assert [entry.given.project for entry in taken] == ["research/p0", "robotics", "research/p1"]
        group.cancel_scope.cancel()


async def test_expensive_live_pages_delay_only_their_own_team() -> None:
    class Page:
        async def refresh(self) -> None:
            end_s = time.thread_time() + 0.05
            while time.thread_time() < end_s:
                pass

    page: Any = Page()
    teams: dict[str, live_pages.RefreshThrottle] = {}
    teams |= {name: live_pages.RefreshThrottle(teams) for name in ("research", "robotics")}
    await teams["research"].take(page, is_urgent=True)
    assert teams["robotics"]._next_allowed_s == 0
    await teams["robotics"].take(page, is_urgent=False)
    assert teams["robotics"]._next_allowed_s - anyio.current_time() > 1.5 * 0.05 / live_pages.CPU_SHARE
