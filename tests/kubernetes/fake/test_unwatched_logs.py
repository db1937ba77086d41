"""Test the logs that no daemon streams: their gaps are marked, and their tasks do not count as idle."""

from __future__ import annotations

import asyncio
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from aiohttp import web
from support.kubernetes.fake_api import error_response
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import A, KubernetesWorld, in_cluster, with_settings
from support.kubernetes.pod_logs import log_of
from support.waiting import eventually_async

from ffd.plugins._interfaces.optional import unseen_activity_ms
from ffd.plugins._runtime import log_receiver
from ffd.plugins._runtime.kubernetes.client.objects import timestamp_ms
from ffd.plugins._runtime.kubernetes.replica import Replica
from ffd.plugins._runtime.kubernetes.streams import silence_check
from ffd.plugins._runtime.kubernetes.streams.log_resume import GAP
from ffd.testing.conformance.runtime import launched_waiting, opened

pytestmark = pytest.mark.process

STARTED, LATER = "2020-01-01T00:00:00Z", "2020-01-01T01:00:00Z"


@in_cluster
async def test_a_log_without_a_stream_is_checked_before_its_task_counts_as_idle(world: KubernetesWorld) -> None:
    async def fail(request: web.Request) -> web.Response:
        return error_response(500, "InternalError", "the kubelet does not answer")

    with_settings(world, log_streams_count=0)
    started_ms = int(time.time() * 1000)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        empty_since_ms = await unseen_activity_ms(watched.runtime, A, 0)
        assert started_ms <= empty_since_ms == await unseen_activity_ms(watched.runtime, A, 0)
        world.nodes.pod(world.name(A)).lines = [(STARTED, "one"), (LATER, "two")]
        assert await unseen_activity_ms(watched.runtime, A, 0) == timestamp_ms(LATER)
        world.api.on_request("GET", "/log", fail)
        assert await unseen_activity_ms(watched.runtime, A, 0) >= started_ms


@pytest.mark.parametrize(
    ("times", "expected"), [([STARTED, LATER], b"line\nline\n"), ([LATER], GAP + b"line\n"), ([], GAP)]
)
def test_a_log_that_is_first_read_late_is_marked_unless_it_has_its_start(
    times: list[str], expected: bytes, tmp_path: Path
) -> None:
    @in_cluster
    async def scenario(world: KubernetesWorld) -> None:
        with_settings(world, log_streams_count=0)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("support.kubernetes.fake_nodes.now_in_seconds", lambda: STARTED)
            async with opened(world) as watched:
                (found,) = await launched_waiting(watched, world, A)
        world.nodes.pod(world.name(A)).lines = [(at, "line") for at in times]
        await world.finish(found)
        for _ in range(2 if times else 1):  # The first daemon crashes before it saves its position.
            async with opened(world) as watched:
                await watched.exits(A)
            assert await log_of(world) == expected
            next(world.directory.glob("state/runs/*/*.position")).unlink()

    scenario(tmp_path)


async def dead_stream(request: web.Request) -> web.StreamResponse:
    """Send one line and then nothing, like a proxy whose server has lost power."""
    response = web.StreamResponse()
    await response.prepare(request)
    await response.write(f"{STARTED} one\n".encode())
    while request.transport is not None:
        await asyncio.sleep(0.05)
    return response


@pytest.mark.parametrize("has_exited", [False, True])
def test_a_dead_stream_is_replaced_before_any_conclusion(
    has_exited: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ffd.plugins._runtime.kubernetes.streams.pod_logs.FINISH_TIMEOUT_S", 2)

    @in_cluster
    async def scenario(world: KubernetesWorld) -> None:
        world.api.on_request("GET", "/log", dead_stream)
        async with opened(world) as watched:
            (found,) = await launched_waiting(watched, world, A)
            await log_of(world, b"one\n")
            world.nodes.pod(world.name(A)).lines = [(STARTED, "one"), (LATER, "two")]
            if has_exited:
                await world.finish(found)
                await watched.exits(A)
                assert await log_of(world) == b"one\ntwo\n"
            else:
                assert await unseen_activity_ms(watched.runtime, A, 0) == timestamp_ms(LATER)
                assert await log_of(world, b"two\n") == b"one\ntwo\n"
                assert await unseen_activity_ms(watched.runtime, A, 0) <= timestamp_ms(LATER)  # This silence is real.

    scenario(tmp_path)


@pytest.mark.parametrize(("exit_code", "outage_s", "is_awaited"), [(0, 600, True), (0, 0.3, False), (1, 600, False)])
def test_a_success_waits_for_a_silent_kubelet_without_counting_as_idle(
    exit_code: int, outage_s: float, is_awaited: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ffd.plugins._runtime.kubernetes.streams.pod_logs.FINISH_TIMEOUT_S", 0.1)
    monkeypatch.setattr("ffd.plugins._runtime.kubernetes.streams.logs.OUTAGE_S", outage_s)

    @in_cluster
    async def scenario(world: KubernetesWorld) -> None:
        is_back = asyncio.Event()

        async def fail(request: web.Request) -> web.Response:
            if not is_back.is_set():
                world.api.on_request("GET", "/log", fail)
            return error_response(500, "InternalError", "the kubelet does not answer")

        world.api.on_request("GET", "/log", fail)
        world.nodes.behave = lambda pod: Life(exit_code, waits=True, log=("result",))
        async with opened(world) as watched:
            await world.finish(*await launched_waiting(watched, world, A))
            if is_awaited:
                await asyncio.sleep(0.5)
                assert watched.runtime.is_unobserved(A) and watched.runtime.has_unreported_success(A)
                is_back.set()
            await watched.exits(A)
            assert not watched.runtime.is_unobserved(A) and not watched.runtime.has_unreported_success(A)
            log = await log_of(world)
            assert log == b"result\n" if is_awaited else GAP in log

    scenario(tmp_path)


@in_cluster
async def test_a_task_is_not_idle_while_its_exit_could_not_be_seen(world: KubernetesWorld) -> None:
    is_back = asyncio.Event()

    async def fail(request: web.Request) -> web.Response:
        if not is_back.is_set():
            world.api.on_request("GET", "/pods?", fail)
        return error_response(500, "InternalError", "the server is starting")

    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        world.api.on_request("GET", "/pods?", fail)
        world.api.end_watches("end")
        await eventually_async(lambda: watched.runtime.is_unobserved(A))
        is_back.set()
        await eventually_async(lambda: not watched.runtime.is_unobserved(A))


@pytest.mark.parametrize("has_sidecar", [False, True])
def test_an_unheard_pod_is_excused_up_to_the_limit_while_another_node_answers(
    has_sidecar: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(now_s=0, monotonic=lambda: clock.now_s, time_ns=time.time_ns)
    monkeypatch.setattr(silence_check, "time", clock)
    monkeypatch.setattr(log_receiver, "time", clock)
    monkeypatch.setattr(silence_check, "path_of", lambda pod: pod.spec.node_name)
    answers: dict[str, int] = {}

    async def peek(key: object, node: str) -> int | None:
        return answers.get(node)

    streams = SimpleNamespace(
        last_printed_ms=peek, heard_at_ms=lambda key: 0, is_unreadable=lambda key: not has_sidecar
    )
    batches = log_receiver.LogReceiver(None, str(tmp_path), 0)
    check = silence_check.SilenceCheck(streams, batches)
    pods = [SimpleNamespace(spec=SimpleNamespace(node_name=name)) for name in ("sick", "other")]
    sick, other = (Replica((A, rank), pod) for rank, pod in enumerate(pods))
    check.add(sick)
    check.add(other)
    if has_sidecar:
        batches.expect(sick.key)

    def is_excused_after(minutes: int) -> bool:
        clock.now_s += 60 * minutes
        is_active = asyncio.run(check.active_at_ms([sick])) > 0
        assert is_active == check.is_excused(sick.key)
        return is_active

    assert is_excused_after(2) and is_excused_after(600)  # Nobody answers.
    answers["other"] = 0
    assert is_excused_after(1) and is_excused_after(29)
    assert not is_excused_after(2)
    answers["sick"] = 7
    assert asyncio.run(check.active_at_ms([sick])) == 7
