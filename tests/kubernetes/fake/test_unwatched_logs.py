"""Test the logs that no daemon streams: their gaps are marked, and their tasks do not count as idle."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from aiohttp import web
from support.kubernetes.fake_api import error_response
from support.kubernetes.kubernetes_world import A, KubernetesWorld, in_cluster, with_settings
from support.kubernetes.pod_logs import log_of

from ffd.plugins._interfaces.optional import unseen_activity_ms
from ffd.plugins._runtime.kubernetes.client.objects import timestamp_ms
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
