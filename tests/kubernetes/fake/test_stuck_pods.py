"""Test that an attempt ends without a pod that cannot be killed, and that its node stays closed until it exits."""

import asyncio
import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from support import effort
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of, until_empty
from support.kubernetes.fake_api import TOKEN, error_response, merged
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import A, KubernetesWorld, add_backend, fake_world, with_settings
from support.kubernetes.outages import REQUESTS, Outage
from support.kubernetes.pod_failures import end_of, script
from support.waiting import eventually_async

from ffd.core.reports import InventoryReported
from ffd.errors import Refusal
from ffd.plugins.runtime.kubernetes.lifecycle import stuck_pods
from ffd.testing.conformance.runtime import Watched, Wish, launched_waiting, opened

pytestmark = [pytest.mark.process, pytest.mark.anyio, pytest.mark.slow]

PODS = "/api/v1/namespaces/ffd/pods"
WAITS = Life(waits=True)
UNKILLABLE = Life(waits=True, is_unkillable=True)
HOUR_MS = 3_600_000
PATIENCE_MS = 500
RECOVERY_S = 120  # From the end of an attempt's leader to the next attempt's pods, on a loaded machine.
DELETED_LONG_AGO = {"metadata": {"deletionTimestamp": "2020-01-01T00:00:00Z"}}
EVICTED = {
    "status": {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"}]}
}
IMPATIENT_DAEMON = f"""
from ffd.cli.main import main
from ffd.plugins.runtime.kubernetes.lifecycle import stuck_pods
stuck_pods.MIN_PATIENCE_S = {PATIENCE_MS / 1000}
main()
"""


@pytest.fixture(autouse=True)
def short_minimum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stuck_pods, "MIN_PATIENCE_S", 0.05)


async def closed_nodes(watched: Watched) -> list[str]:
    return [node.name for node in await watched.runtime.inventory() if node.conditions]


def pod_names(world: KubernetesWorld) -> set[str]:
    return {pod["metadata"]["name"] for pod in world.api.pods()}


@pytest.mark.parametrize("backend", ["ffd", "kueue", "volcano"])
async def test_the_node_is_closed_from_before_the_report_until_the_pod_exits(backend: str, tmp_path: Path) -> None:
    async with fake_world(tmp_path, patience_ms=PATIENCE_MS, gang_backend=backend) as world:
        add_backend(world)
        script(world, WAITS, UNKILLABLE)
        async with opened(world) as watched:
            await launched_waiting(watched, world, A, 2)
            await watched.runtime.stop(A, 2, 0, "error")
            _, exited = await watched.exits(A, 2)
            assert (exited.exit_code, exited.signal, exited.kind) == (-1, 0, "")
            earlier = watched.reports[: watched.reports.index(exited)]
            assert any(isinstance(each, InventoryReported) and each.nodes[1].conditions for each in earlier)
            await watched.runtime.forget([A])
            await eventually_async(lambda: pod_names(world) == {world.name(A, 1)})
            assert not [path for path in world.api.objects if "/workloads/" in path or "/podgroups/" in path]

        world.api.delete(f"{PODS}/{world.name(A, 1)}", 0)
        with_settings(world, patience_ms=HOUR_MS)
        async with opened(world) as watched:
            assert await closed_nodes(watched) == ["node-0001"]
            assert "rank 1 of a stopped task cannot be killed on node-0001" in watched.runtime.degraded()
            await watched.exits(A)
            await world.nodes.finish(world.name(A, 1))
            await watched.exits(A, 2)
            assert not await closed_nodes(watched) and not watched.runtime.degraded()
            await watched.runtime.forget([A])
            await until_empty(world)


@pytest.mark.parametrize(("is_stopped", "kind"), [(True, ""), (False, "evicted")])
async def test_a_forced_deletion_ends_the_grace_period(is_stopped: bool, kind: str, tmp_path: Path) -> None:
    async with fake_world(tmp_path, patience_ms=0) as world, opened(world) as watched:
        script(world, UNKILLABLE)
        path = f"{PODS}/{world.name(A)}"
        await launched_waiting(watched, world, A)
        if is_stopped:
            await watched.runtime.stop(A, 1, HOUR_MS, "leader-done")
        world.api.change(path, merged(world.api.objects[path], EVICTED))
        assert len(await watched.runtime.list()) == 1
        world.api.delete(path, 0)
        assert (await end_of(watched, 0)).kind == kind
        assert await closed_nodes(watched) == ["node-0000"]

        world.api.change(path, merged(world.api.objects[path], {"metadata": {"finalizers": None}}))
        await eventually_async(lambda: closed_nodes(watched), lambda names: not names)


async def test_a_takeover_does_not_restart_the_wait(tmp_path: Path) -> None:
    async with fake_world(tmp_path, patience_ms=HOUR_MS) as world:
        script(world, UNKILLABLE, UNKILLABLE)
        async with opened(world) as watched:
            await launched_waiting(watched, world, A, 2)
            await watched.runtime.stop(A, 2, HOUR_MS, "error")
        path = f"{PODS}/{world.name(A, 1)}"
        world.api.change(path, merged(world.api.objects[path], DELETED_LONG_AGO))
        async with opened(world) as watched:
            assert (await end_of(watched, 1)).kind == ""
            assert await closed_nodes(watched) == ["node-0001"]


async def test_a_pod_that_is_stuck_before_its_start_keeps_its_launch_failure(tmp_path: Path) -> None:
    async with fake_world(tmp_path, patience_ms=0) as world, opened(world) as watched:
        script(world, Life(fault="ErrImagePull", is_unkillable=True))
        await watched.launch(world.order(A, Wish()))
        assert (await end_of(watched, 0)).kind == "image-pull"
        assert "still pulling its image" in watched.runtime.degraded()
        assert "reboot" not in watched.runtime.degraded()


async def assert_late_exit_counts(watched: Watched, world: KubernetesWorld) -> None:
    """Let the node report an exit after a grace period of one second has ended."""
    await asyncio.sleep(1.3)
    assert not await closed_nodes(watched)
    await world.nodes.finish(world.name(A))
    assert (await end_of(watched, 0)).exit_code == 0


async def test_a_small_patience_leaves_time_to_report_an_exit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stuck_pods, "MIN_PATIENCE_S", 3600)
    async with fake_world(tmp_path, patience_ms=0) as world, opened(world) as watched:
        script(world, UNKILLABLE)
        await launched_waiting(watched, world, A)
        await watched.runtime.stop(A, 1, 0, "error")
        await assert_late_exit_counts(watched, world)


async def test_a_new_daemon_leaves_time_to_report_an_exit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stuck_pods, "MIN_PATIENCE_S", 3600)
    async with fake_world(tmp_path) as world:
        script(world, UNKILLABLE)
        async with opened(world) as watched:
            await launched_waiting(watched, world, A)
            await watched.runtime.stop(A, 1, 0, "error")
        path = f"{PODS}/{world.name(A)}"
        world.api.change(path, merged(world.api.objects[path], DELETED_LONG_AGO))
        async with opened(world) as watched:
            await assert_late_exit_counts(watched, world)


async def test_an_outage_leaves_time_to_report_an_exit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with fake_world(tmp_path, patience_ms=0) as world, opened(world) as watched:
        script(world, UNKILLABLE)
        await launched_waiting(watched, world, A)
        outage = Outage(world)
        outage.start(REQUESTS["watch nodes"], "500")
        world.api.end_watches("end")
        await eventually_async(watched.runtime.degraded)
        await watched.runtime.stop(A, 1, 0, "error")
        await eventually_async(lambda: watched.runtime._replica((A, 0)).stop_deadline)
        monkeypatch.setattr(stuck_pods, "MIN_PATIENCE_S", 3600)
        outage.remaining = 0
        await eventually_async(lambda: "watch" not in watched.runtime.degraded())
        await assert_late_exit_counts(watched, world)


# ------------------------------------------------------------------------------------------------- with a real daemon


@asynccontextmanager
async def running_daemon(world: KubernetesWorld) -> AsyncIterator[RealDaemon]:
    config = Path(config_of(world))
    more = f"patience_ms = {PATIENCE_MS}\nlost_ms = 200\n[limits]\nstop_grace_ms = 1000\n"
    more += "[scheduling]\nmin_runtime_ms = 0\nquarantine_failures_count = 100\n"
    config.write_text(config.read_text() + more)
    daemon = RealDaemon(world.directory / "d", "--config", str(config))
    daemon.python_args = ["-c", IMPATIENT_DAEMON]
    await daemon.start()
    try:
        yield daemon
    finally:
        await asyncio.to_thread(daemon.stop)


def gang(size: int, retries_count: int = 0, priority: int = 500) -> bytes:
    task = {
        "command": ["train"],
        "gang": {"replicas": size, "success": "leader"},
        "resources": {"gpus": 8},
        "retry": {"max": retries_count, "backoff": "10ms"},
    }
    return json.dumps({"name": "g", "priority": priority, "tasks": {"t": task}}).encode()


@pytest.mark.ci_cases(1)
@pytest.mark.safety
@pytest.mark.parametrize(
    ("stop", "state", "attempts_count"),
    [
        ("success", "succeeded", 1),
        pytest.param("crash", "failed", 1, marks=pytest.mark.full),
        pytest.param("cancel", "cancelled", 1, marks=pytest.mark.full),
        ("drain", "succeeded", 2),
        pytest.param("preemption", "succeeded", 2, marks=pytest.mark.full),
    ],
)
async def test_a_stop_keeps_its_outcome(stop: str, state: str, attempts_count: int, tmp_path: Path) -> None:
    async with fake_world(tmp_path) as world, running_daemon(world) as daemon, daemon.client() as client:
        script(world, Life(exit_code=3 if stop == "crash" else 0, waits=True), UNKILLABLE)
        run = str((await client.submit(gang(2))).workflow)
        await eventually_async(lambda: client.why(run, "t"), lambda page: page.state == "running")
        world.nodes.behave = lambda pod: Life()
        leader, stuck = sorted(pod_names(world))
        node = world.api.objects[f"{PODS}/{stuck}"]["spec"]["nodeName"]
        if stop == "cancel":
            await client.cancel(run)
        elif stop == "drain":
            await client.drain([node])
        elif stop == "preemption":
            await client.submit(gang(3, priority=700))
        else:
            await world.nodes.finish(leader)

        await eventually_async(lambda: client.get(run), lambda page: page.state == state)
        assert len(await client.attempts(run, "t")) == attempts_count
        assert f"without rank 1, which could not be killed on {node}" in (await client.why(run)).headline
        await world.nodes.finish(stuck)
        await until_empty(world)


class FaultyGang:
    """A gang whose first attempts crash. Each attempt has stuck and slow pods, and 3 % of ffd's pod writes fail."""

    SIZE = 64
    ATTEMPTS_COUNT = 3

    def __init__(self, world: KubernetesWorld, seed: int) -> None:
        self.stuck: dict[str, str] = {}  # The node of each pod that cannot be killed and has not exited.
        self.misplaced: list[str] = []
        self._rng = random.Random(seed)
        self._lives: dict[tuple[int, int], Life] = {}
        for attempt in range(1, self.ATTEMPTS_COUNT + 1):
            stuck_ranks = self._rng.sample(range(1, self.SIZE), self._rng.randint(1, 2))
            for rank in range(self.SIZE):
                self._lives[attempt, rank] = Life(
                    exit_code=3 if attempt < self.ATTEMPTS_COUNT else 0,
                    waits=True,
                    is_unkillable=rank in stuck_ranks,
                    start_delay_s=self._rng.uniform(0, 2) if self._rng.random() < 0.1 else 0,
                )
        self._handle = world.api.handle
        world.api.handle = self._fail_some  # type: ignore[method-assign]
        world.nodes.behave = self._behave

    def _behave(self, pod: dict[str, Any]) -> Life:
        name = pod["metadata"]["name"]
        attempt, rank = map(int, name.split("-")[-2:])
        if pod["spec"]["nodeName"] in self.stuck.values():
            self.misplaced.append(name)
        if self._lives[attempt, rank].is_unkillable:
            self.stuck[name] = pod["spec"]["nodeName"]
        return self._lives[attempt, rank]

    async def _fail_some(self, request: web.Request) -> web.StreamResponse:
        is_write = request.method != "GET" and request.path.startswith(PODS)
        if not is_write or request.headers["Authorization"] != f"Bearer {TOKEN}" or self._rng.random() >= 0.03:
            return await self._handle(request)
        if self._rng.random() < 0.5:  # Only the response is lost.
            await self._handle(request)
        return error_response(500, "InternalError", "etcdserver: request timed out")


@pytest.mark.full
@pytest.mark.safety
@effort.each_seed((1,), fresh=5)
async def test_a_large_gang_gets_through_mixed_faults(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    async with fake_world(tmp_path) as world, running_daemon(world) as daemon:
        faults = FaultyGang(world, seed)
        await world.nodes.add(faults.SIZE, first=world.nodes_count)
        async with daemon.client() as client:
            await eventually_async(client.nodes, lambda nodes: len(nodes) > faults.SIZE)
            run = str((await client.submit(gang(faults.SIZE, faults.ATTEMPTS_COUNT - 1))).workflow)

        for attempt in range(1, faults.ATTEMPTS_COUNT + 1):
            leader = f"ffd-{run}-t-0-{attempt}-0"
            await eventually_async(lambda name=leader: name in world.nodes.started, timeout_s=RECOVERY_S)
            await world.nodes.finish(leader)
            await asyncio.sleep(rng.uniform(0, 4))  # The takeover can hit the stop, the wait, cleanup or the restart.
            await asyncio.to_thread(daemon.kill)
            await daemon.start()

        async with daemon.client() as client:
            await eventually_async(
                lambda: client.get(run), lambda page: page.state == "succeeded", timeout_s=RECOVERY_S
            )
            assert len(await client.attempts(run, "t")) == faults.ATTEMPTS_COUNT
            await eventually_async(lambda: pod_names(world), lambda names: names == faults.stuck.keys())
            closed = set(faults.stuck.values())
            await eventually_async(
                client.nodes, lambda nodes: {each.name for each in nodes if each.conditions} == closed
            )
            for name in faults.stuck:
                await world.nodes.finish(name)
            await until_empty(world)
            await eventually_async(client.nodes, lambda nodes: not any(each.conditions for each in nodes))
        assert not faults.misplaced
        assert set(world.nodes.started.values()) == {1}


class FlakyCluster:
    """Random faults, and the processes that really run. An unkillable one outlives the removal of its pod."""

    GPUS_COUNT = 4  # of each replica, so that two share a node

    def __init__(self, world: KubernetesWorld, daemon: RealDaemon, rng: random.Random) -> None:
        self.overbooked: list[str] = []
        self._world, self._daemon, self._rng = world, daemon, rng
        self._nodes = [f"node-{number:04d}" for number in range(world.nodes_count)]
        self._placed: dict[str, str] = {}  # The node of each pod that has started.
        self._unkillable: set[str] = set()
        self._lost = ""
        self._runs: list[str] = []
        world.nodes.behave = self._behave

    def _behave(self, pod: dict[str, Any]) -> Life:
        if pod["metadata"].get("deletionTimestamp"):
            return Life(fault="ContainerCreating")
        name, node = pod["metadata"]["name"], pod["spec"]["nodeName"]
        alive = self._unkillable | self._world.nodes.running()
        if sum(self.GPUS_COUNT for other in alive if self._placed.get(other) == node) >= 8:
            self.overbooked.append(name)
        self._placed[name] = node
        if self._rng.random() < 0.5:
            self._unkillable.add(name)
        return UNKILLABLE if name in self._unkillable else WAITS

    async def submit(self) -> None:
        task = {"command": ["train"], "gang": self._rng.randint(1, 2), "resources": {"gpus": self.GPUS_COUNT}}
        async with self._daemon.client() as client:
            accepted = await client.submit(json.dumps({"name": "w", "tasks": {"t": task}}).encode())
        self._runs.append(str(accepted.workflow))

    async def cancel(self) -> None:
        async with self._daemon.client() as client:
            with suppress(Refusal):  # The run may have ended.
                await client.cancel(self._runs.pop(0))

    async def lose_or_reconnect(self) -> None:
        if self._lost:
            await self._world.nodes.reconnect(self._lost)
            self._lost = ""
        else:
            self._lost = self._rng.choice(self._nodes)
            await self._world.nodes.lose(self._lost)

    async def withdraw_gpus(self) -> None:
        await self._world.nodes.offer_gpus(self._rng.choice(self._nodes), self._rng.choice([0, 7, 8]))

    async def end_process(self) -> None:
        if reachable := sorted(name for name in self._unkillable if self._placed[name] != self._lost):
            name = self._rng.choice(reachable)
            self._unkillable.remove(name)
            assert name in pod_names(self._world), "the pod of a live process was removed"
            await self._world.nodes.finish(name)

    async def take_over(self) -> None:
        await asyncio.to_thread(self._daemon.kill)
        await self._daemon.start()

    async def heal(self) -> None:
        self._world.nodes.behave = lambda pod: Life()
        if self._lost:
            await self.lose_or_reconnect()
        while self._runs:
            await self.cancel()
        while self._unkillable:
            await self.end_process()
        for node in self._nodes:
            await self._world.nodes.offer_gpus(node, 8)


@pytest.mark.safety
@effort.each_seed((1,), fresh=5)
async def test_no_gpu_goes_to_two_processes_and_all_return(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    async with fake_world(tmp_path) as world, running_daemon(world) as daemon:
        cluster = FlakyCluster(world, daemon, rng)
        for _ in range(16):
            await cluster.submit()
        await eventually_async(lambda: len(world.nodes.started) >= 7)
        faults = [cluster.cancel, cluster.end_process, cluster.withdraw_gpus] * 3
        faults += [cluster.lose_or_reconnect] * 8 + [cluster.take_over] * 2
        for fault in rng.sample(faults, len(faults)):
            await fault()
            await asyncio.sleep(rng.uniform(0, 0.5))
        assert not cluster.overbooked

        await cluster.heal()
        await until_empty(world)
        async with daemon.client() as client:
            await eventually_async(client.nodes, lambda nodes: not any(each.why for each in nodes))
            run = str((await client.submit(gang(world.nodes_count))).workflow)
            await eventually_async(lambda: client.get(run), lambda page: page.state == "succeeded")
            assert not (await client.status()).degraded
