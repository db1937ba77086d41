"""Logs of pods: whole, exact, and honest about what is missing. On the fake API server."""

from __future__ import annotations

import asyncio

from aiohttp import web
from fake_nodes import Life, now
from kubernetes_world import A, KubernetesWorld, end_of, in_cluster, with_settings

from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaExited
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.runtime.kubernetes.api import Api
from ffd.plugins.runtime.kubernetes.kubeconfig import find_access
from ffd.plugins.runtime.kubernetes.log_resume import GAP, MIN_ROTATION_BYTES, ONE_FILE_BYTES
from ffd.plugins.runtime.kubernetes.logs import TAIL_COUNT, LogCollector
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened


async def log_of(world: KubernetesWorld, until: bytes = b"") -> bytes:
    """The log of A, once it ends so."""
    logs = FileLogs(world.folder / "state")
    while not (found := (await logs.read(A, 0, 0, 2 << 20)).data).endswith(until):
        await logs.wait(A, 0, len(found), 10_000)
    await logs.close()
    return found


@in_cluster
async def test_a_log_is_whole_when_the_exit_is_told(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        told = await end_of(watched, world, Life(3, log=tuple(f"line {number}" for number in range(100))))
        assert isinstance(told, ReplicaExited) and told.tail.endswith("line 98\nline 99")
        assert await log_of(world) == b"".join(b"line %d\n" % number for number in range(100))


@in_cluster
async def test_another_daemon_goes_on_with_a_log_where_it_was(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        await world.nodes.write(world.name(A), "one", "two")
        await log_of(world, b"two\n")
    await world.nodes.write(world.name(A), "three")
    async with opened(world) as watched:
        (found,) = await watched.runtime.list()
        await log_of(world, b"three\n")
        await world.nodes.write(world.name(A), "four")
        await world.finish(found)
        await watched.exits(A)
    assert await log_of(world) == b"one\ntwo\nthree\nfour\n"


class StandingLogs(FileLogs):
    """On a disk that stands still until it `goes_on`."""

    async def write(self, attempt: AttemptId, rank: int, data: bytes, at_ms: int, offset: int = -1) -> None:
        if data:
            self.is_asked.set()
            await self.goes_on.wait()
        await super().write(attempt, rank, data, at_ms, offset)


@in_cluster
async def test_a_log_is_not_given_up_because_its_disk_stands_still(world: KubernetesWorld) -> None:
    logs = StandingLogs(world.folder / "apart")
    logs.is_asked, logs.goes_on = asyncio.Event(), asyncio.Event()
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        api = Api(await find_access(str(world.api.kubeconfig), ""))
        collector = LogCollector(api, logs, str(world.folder / "apart/runs"), 1 << 20, 1)
        collector.follow((A, 0), f"/api/v1/namespaces/ffd/pods/{world.name(A)}")
        await world.nodes.write(world.name(A), "one")
        await logs.is_asked.wait()
        ending = asyncio.create_task(collector.finish((A, 0), wait_s=0.01))
        await asyncio.wait([ending], timeout=0.1)
        assert not ending.done()
        (found,) = await watched.runtime.list()
        await world.finish(found)
        logs.goes_on.set()
        await ending
        await collector.close()
        await api.close()
    assert (await logs.read(A, 0, 0, 100)).data == b"one\n"


@in_cluster
async def test_two_daemons_that_follow_one_log_write_it_once(world: KubernetesWorld) -> None:
    """One of them leads no more, and has not noticed."""
    lines = [f"line {number}" for number in range(500)]
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        await world.nodes.write(world.name(A), *lines[:100])
        async with opened(world) as other:
            (found,) = await other.runtime.list()
            for start in range(100, 500, 10):
                await world.nodes.write(world.name(A), *lines[start : start + 10])
            await world.finish(found)
            await other.exits(A)
            await watched.exits(A)
    assert await log_of(world) == "".join(f"{line}\n" for line in lines).encode()


@in_cluster
async def test_a_log_says_where_lines_are_missing(world: KubernetesWorld) -> None:
    """While no daemon ran, the node began a new file."""
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        await world.nodes.write(world.name(A), "one", "two")
        await log_of(world, b"two\n")
    await world.nodes.write(world.name(A), "three")
    world.nodes.rotate(world.name(A))
    await world.nodes.write(world.name(A), "four")
    async with opened(world) as watched:
        (found,) = await watched.runtime.list()
        await world.finish(found)
        await watched.exits(A)
    assert await log_of(world) == b"one\ntwo\n" + GAP + b"four\n"


@in_cluster
async def test_a_log_whose_connection_ends_goes_on_where_it_was(world: KubernetesWorld) -> None:
    """Meanwhile the node began a new file, with the last line that had come."""
    lines = [(now(), "one"), (now(), "two")]

    async def end_early(request: web.Request) -> web.StreamResponse:
        world.nodes.pod(world.name(A)).lines = lines[1:]
        answer = web.StreamResponse()
        await answer.prepare(request)
        for at, line in lines:
            await answer.write(f"{at} {line}\n".encode())
            await log_of(world, f"{line}\n".encode())
        return answer

    world.api.on_request("GET", "/log", end_early)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        await log_of(world, b"two\n")
        await world.nodes.write(world.name(A), "three")
        await log_of(world, b"three\n")
    assert await log_of(world) == b"one\ntwo\nthree\n"


@in_cluster
async def test_a_long_answer_may_end_before_the_log(world: KubernetesWorld) -> None:
    """The last lines are in a file that the node began meanwhile."""
    long = "x" * ONE_FILE_BYTES

    async def end_early(request: web.Request) -> web.StreamResponse:
        answer = web.StreamResponse()
        await answer.prepare(request)
        await answer.write(f"{now()} {long}\n".encode())
        world.nodes.rotate(world.name(A))
        await world.nodes.write(world.name(A), "last")
        await world.nodes.finish(world.name(A))
        return answer

    world.api.on_request("GET", "/log", end_early)
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        await watched.exits(A)
    assert await log_of(world) == f"{long}\nlast\n".encode()


@in_cluster
async def test_a_node_may_begin_a_file_whenever_it_is_read_from_the_start(world: KubernetesWorld) -> None:
    """Who is not at the end of the last file by then hears of nothing more."""
    files = [
        ["x" * MIN_ROTATION_BYTES],
        *[[f"{name} {k}" for k in range(TAIL_COUNT + 1)] for name in ("two", "three")],
        ["end"],
    ]
    left, read_log = iter(files[1:]), world.api.read_log
    assert read_log is not None

    async def read_slowly(path: str, request: web.Request) -> web.StreamResponse:
        following = None if "tailLines" in request.query else next(left, None)
        if following is None:
            return await read_log(path, request)
        answer = web.StreamResponse()
        await answer.prepare(request)
        await answer.write("".join(f"{at} {line}\n" for at, line in world.nodes.pod(world.name(A)).lines).encode())
        world.nodes.rotate(world.name(A))
        await world.nodes.write(world.name(A), *following)
        await asyncio.Event().wait()
        return answer

    world.api.read_log = read_slowly
    async with opened(world) as watched:
        order = world.order(A, Wish())
        world.lives[A] = Life(waits=True, log=tuple(files[0]))
        await watched.launch(order)
        await log_of(world, b"end\n")
        await world.nodes.write(world.name(A), "more")
        await log_of(world, b"more\n")
        await world.nodes.finish(world.name(A))
        await watched.exits(A)
    assert await log_of(world) == "".join(f"{line}\n" for file in files for line in file).encode() + b"more\n"


@in_cluster
async def test_a_log_keeps_its_last_lines_when_pod_and_node_are_gone(world: KubernetesWorld) -> None:
    """The pod failed and was deleted while no daemon ran: Kubernetes has its last lines beside the exit code."""
    async with opened(world) as watched:
        order = world.order(A, Wish(waits=True))
        world.lives[A] = Life(1, waits=True, output="ValueError: no\n")
        await watched.launch(order)
        await watched.started(A)
        (found,) = await watched.runtime.list()
    await world.finish(found)
    world.nodes.lose_log(world.name(A))
    async with opened(world) as watched:
        (exited,) = await watched.exits(A)
        assert exited.exit_code == 1 and exited.tail.endswith("ValueError: no")
    assert await log_of(world) == GAP + b"ValueError: no\n"


@in_cluster
async def test_a_log_that_is_whole_is_not_asked_for_again(world: KubernetesWorld) -> None:
    """The daemon ended before it could forget the replica."""
    async with opened(world) as watched:
        await end_of(watched, world, Life(1, log=("all",)))
    world.nodes.lose_log(world.name(A))
    async with opened(world) as watched:
        await watched.exits(A)
    assert await log_of(world) == b"all\n"


@in_cluster
async def test_logs_beyond_the_limit_are_read_at_the_end(world: KubernetesWorld) -> None:
    with_settings(world, log_streams_count=1)
    other = attempt_of("b")
    async with opened(world) as watched:
        await launched_waiting(watched, world, other)
        await end_of(watched, world, Life(log=("late",)))
        assert await log_of(world) == b"late\n"
