"""Test that the work for one replica, and its waits, do not grow with the size of its gang."""

import asyncio
import random
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from support.kubernetes import dra_objects as dra
from support.kubernetes.device_claims import install, order_on, requests_of
from support.kubernetes.kubernetes_world import A, fake_world

from ffd.errors import Unavailable
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.lifecycle.pod_exits import PodExits
from ffd.plugins.runtime.kubernetes.manifest.pod_layout import ROLE
from ffd.plugins.runtime.kubernetes.pod_status import PodOutcome
from ffd.plugins.runtime.kubernetes.replica import Replica
from ffd.plugins.runtime.kubernetes.streams import pod_logs
from ffd.testing.conformance.runtime import opened


@contextmanager
def counted_lines(directory: str) -> Iterator[Counter[str]]:
    """Count the lines that run in each file of one of the runtime's packages."""
    counts: Counter[str] = Counter()

    def trace(frame, event, argument):
        if f"runtime/kubernetes/{directory}/" not in frame.f_code.co_filename:
            return None
        counts[frame.f_code.co_filename] += 1
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        yield counts
    finally:
        sys.settrace(previous)


async def lines_per_exit(size: int, labels: dict[str, str], is_stopped: bool, directory: Path) -> float:
    """End half of a gang in random order while the other half is pending, and check the reports."""
    rng = random.Random(size)
    pod = msgspec.convert({"metadata": {"labels": labels}}, Pod)
    gang = {rank: Replica((A, rank), pod) for rank in range(size)}
    ended = rng.sample(list(gang.values()), size // 2)
    for replica in ended:
        replica.outcome = PodOutcome("ended", True, exit_code=1, started_at_ms=1, ended_at_ms=rng.randint(1, 9))
        replica.is_over = True
        replica.is_delete_requested = is_stopped

    async def finish_log(*arguments: object) -> str:
        for _ in range(rng.randrange(9)):
            await asyncio.sleep(0)
        return ""

    reports = []
    blamed = []
    exits = PodExits(
        logs=SimpleNamespace(finish=finish_log),
        store=FileLogs(directory),
        tail_bytes=100,
        stopper=SimpleNamespace(fail_launch=lambda late, kind, reason: blamed.append(late)),
        tracker=SimpleNamespace(replicas_of=lambda attempt: gang, report=reports.append),
        pending_reason=lambda replica: "",
    )
    with counted_lines("lifecycle") as counts:
        await asyncio.gather(*map(exits.finalize, ended))
    assert len(reports) == len(ended)
    assert set(blamed) == (set() if is_stopped else set(gang.values()) - set(ended))
    if labels:
        assert [report.at_ms for report in reports] == sorted(report.at_ms for report in reports)
    return counts.total() / len(ended)


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("labels", [{}, {ROLE: "trainer"}])
def test_an_exit_does_not_read_the_whole_gang(labels: dict[str, str], is_stopped: bool, tmp_path: Path) -> None:
    small, large = (asyncio.run(lines_per_exit(size, labels, is_stopped, tmp_path)) for size in (32, 256))
    assert 0 < large < 1.2 * small


@pytest.mark.full
@pytest.mark.process
def test_planning_a_claim_does_not_read_the_other_plans(tmp_path: Path) -> None:
    async def lines_per_pod(nodes_count: int) -> float:
        directory = tmp_path / str(nodes_count)
        directory.mkdir()
        async with fake_world(directory, devices=("dranet",)) as world:
            await install(world)
            devices = {dra.NVIDIA: dra.gpus(4), dra.DRANET: dra.nics(0, 1)}
            nodes = [await dra.add_node(world.nodes, 4 + number, devices) for number in range(nodes_count)]
            async with opened(world) as watched:
                with counted_lines("claims") as counts:
                    await watched.launch(order_on(world, "t", *nodes, *nodes, gpu_count=2, rdma=True))
            assert requests_of(world, "t", 0) != requests_of(world, "t", nodes_count)  # They share a node.
        return counts.total() / (2 * nodes_count)

    small, large = (asyncio.run(lines_per_pod(count)) for count in (4, 32))
    assert 0 < large < 1.2 * small


@pytest.mark.parametrize("size", [32, 256])
def test_logs_do_not_queue_behind_kubelets_that_never_answer(
    size: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 1.0
    requests_count = 0

    async def time_out(replica: Replica) -> None:
        nonlocal now_s, requests_count
        requests_count += 1
        await asyncio.sleep(0)
        now_s += pod_logs.FINISH_TIMEOUT_S / pod_logs.MAX_CONCURRENT_READS
        raise Unavailable("timed out")

    async def scenario() -> None:
        logs = pod_logs.PodLogs(None, FileLogs(tmp_path), str(tmp_path), 1 << 20, False)
        await asyncio.gather(*(logs._fetch(time_out, None) for _ in range(size)))

    monkeypatch.setattr(pod_logs, "time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr(pod_logs, "RETRY_S", 0)
    asyncio.run(scenario())
    assert 0 < requests_count <= 6 * pod_logs.MAX_CONCURRENT_READS
