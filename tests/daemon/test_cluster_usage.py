"""Test how daemons record the whole cluster's GPU-hours, and report a stalled cluster, in virtual time."""

import random
import re
from contextlib import AsyncExitStack

import anyio
import pytest
from msgspec.structs import asdict, replace
from support.core.stalled_cluster import NAMES, OVERTAKES, submissions
from support.daemon.world import FaultyStore, World, lasting, leader_term, run, submit, task

from ffd.core.commands import Cancel, Drain, Uncordon
from ffd.core.model import Node
from ffd.core.pages import ClusterUsage
from ffd.core.spec import Gang, Resources, Retry
from ffd.daemon.app import Daemon
from ffd.daemon.offline.fsck import check
from ffd.daemon.queries import cluster_usage, gpu_sampler
from ffd.host.config.settings import DaemonSettings, Scheduling
from ffd.plugins.store.memory import MemoryStore
from ffd.testing.simloop import simulate

HOUR_MS, HOUR_S = 3_600_000, 3_600


class GpuWorld(World):
    """A cluster of 8-GPU nodes, whose daemons renew their lease rarely, so that hours pass quickly."""

    def __init__(self, nodes_count: int) -> None:
        super().__init__(gpu_count=8)
        for _ in range(1, nodes_count):
            self.add_node()

    def add_node(self) -> None:
        self.cluster.add_node(Node(f"n{len(self.cluster.nodes)}", gpu_count=8))

    def deps(self, *args, **options):
        deps = super().deps(*args, **options)
        return replace(deps, settings=replace(deps.settings, daemon=DaemonSettings(lease_ttl_ms=300_000)))

    async def next_hour(self) -> int:
        await anyio.sleep((-self.clock.wall_ms() % HOUR_MS) / 1_000)
        return self.clock.wall_ms()


async def usage(daemon: Daemon, since_at_ms: int = 0, until_at_ms: int = 0) -> ClusterUsage:
    return (await daemon.engine.usage(since_at_ms, until_at_ms)).cluster


def parts(cluster: ClusterUsage) -> dict[str, float]:
    """Return the parts that are not about 0, by their short name."""
    hours = {name.removesuffix("_gpu_hours"): round(value, 1) for name, value in asdict(cluster).items()}
    return {name: value for name, value in hours.items() if value and name not in ("since_at_ms", "total")}


async def random_history(seed: int) -> None:
    rng, world = random.Random(seed), GpuWorld(3)
    began_ms = await world.next_hour()
    scheduling = Scheduling(overtakes_count=2)
    capacity_hours = leaderless_hours = 0.0

    async def wait(duration_s: float) -> float:
        nonlocal capacity_hours
        await anyio.sleep(duration_s)
        gpu_hours = 8 * len(world.cluster.nodes) * duration_s / HOUR_S
        capacity_hours += gpu_hours
        return gpu_hours

    async def work(daemon: Daemon) -> None:
        for _ in range(8):
            fields = {"resources": Resources(gpu_count=rng.choice([1, 4, 8])), "retry": Retry(max_count=1)}
            env = {"VIRTUAL_DURATION": f"{rng.randint(1, 40)}m", "VIRTUAL_EXIT": rng.choice("001")}
            job = task("t", env=env, gang=Gang(replicas=rng.choice([1, 1, 3])), **fields)
            await submit(daemon, job, name=f"w{rng.randrange(99)}", project=rng.choice("ab"))
            node = rng.choice(sorted(world.cluster.nodes))
            event = rng.choice(["drain", "uncordon", "uncordon", "fail", "add", "nothing"])
            if event == "drain":
                await daemon.engine.ask(Drain(nodes=(node,), by="ann"))
            elif event == "uncordon":
                await daemon.engine.ask(Uncordon(nodes=tuple(world.cluster.nodes), by="ann"))
            elif event == "fail":
                returning = world.cluster.nodes[node]
                world.cluster.lose_node(node)
                await wait(rng.randint(10, 300))
                world.cluster.add_node(returning)
            elif event == "add":
                world.add_node()
            await wait(rng.randint(10, 600))

    async with world.daemon(scheduling=scheduling) as daemon:
        await work(daemon)
    leaderless_hours += await wait(rng.randint(60, 2 * HOUR_S))  # a restart

    async with AsyncExitStack() as stack:
        crashing = Daemon(world.deps(owner="two", scheduling=scheduling))
        async with anyio.create_task_group() as group:
            group.start_soon(crashing.run)
            await crashing.settled.wait()
            await work(crashing)
            standby = Daemon(world.deps(owner="three", scheduling=scheduling))
            group.cancel_scope.cancel()  # It saves nothing more.
        (await stack.enter_async_context(anyio.create_task_group())).start_soon(standby.run)
        stack.callback(standby.stop)
        leaderless_hours += 8 * len(world.cluster.nodes) * gpu_sampler.SAVE_MS / HOUR_MS
        while standby.engine.term is None:
            leaderless_hours += await wait(1)
        await work(standby)

        report = await standby.engine.usage(began_ms)
        cluster = report.cluster
        hourly = [
            await usage(standby, at_ms, at_ms + HOUR_MS) for at_ms in range(began_ms, report.until_at_ms, HOUR_MS)
        ]

    interval_hours = 8 * len(world.cluster.nodes) * gpu_sampler.MAX_INTERVAL_MS / HOUR_MS
    assert cluster.total_gpu_hours == pytest.approx(capacity_hours, abs=interval_hours)
    assert sum(each.total_gpu_hours for each in hourly) == pytest.approx(capacity_hours, abs=interval_hours)
    assert sum(parts(cluster).values()) == pytest.approx(cluster.total_gpu_hours, abs=0.5)
    assert cluster.unrecorded_gpu_hours <= leaderless_hours
    assert cluster.failed_gpu_hours == pytest.approx(sum(row.failed_gpu_hours for row in report.rows))
    assert await check(MemoryStore(world.database)) == []


@pytest.mark.slow
@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", range(20))
def test_the_classes_add_up_to_the_capacity(seed: int) -> None:
    simulate(random_history(seed), seed)


@pytest.mark.slow
@run
async def test_time_without_a_leader_is_not_recorded_except_for_its_tasks() -> None:
    world = GpuWorld(1)
    began_ms = await world.next_hour()
    async with world.daemon() as daemon:
        await submit(daemon, lasting("a", "9h", resources=Resources(gpu_count=2)))
        await anyio.sleep(HOUR_S / 2)
    await anyio.sleep(2 * HOUR_S)
    world.add_node()
    async with world.daemon(owner="two") as daemon:
        await anyio.sleep(HOUR_S / 2)
        assert parts(await usage(daemon)) == {"running": 6, "free": 3 + 7, "unrecorded": 12}
        assert parts(await usage(daemon, began_ms + HOUR_MS, began_ms + 2 * HOUR_MS)) == {"running": 2, "unrecorded": 6}
        assert (await usage(daemon)).since_at_ms == began_ms


@pytest.mark.slow
@run
async def test_time_before_the_first_record_and_a_damaged_record_are_not_recorded() -> None:
    world = GpuWorld(1)
    await world.next_hour()
    async with world.daemon() as daemon:
        leader_term(daemon).cluster_ledger.add = lambda *_: anyio.sleep(0)  # like a release that records nothing
        await submit(daemon, lasting("a", "30m", resources=Resources(gpu_count=8)))
        await anyio.sleep(HOUR_S)
    async with world.daemon(owner="two") as daemon:
        await anyio.sleep(HOUR_S / 4)
        assert parts(await usage(daemon)) == {"running": 4, "unrecorded": 4, "free": 2}
    async with world.daemon(owner="three") as daemon:
        ((key, _),) = await daemon.engine.records().scan(cluster_usage.PREFIX)
        await daemon.engine.records().write({key: b"{"})
    (problem,) = await check(MemoryStore(world.database))
    assert "is damaged" in problem
    async with world.daemon(owner="four") as daemon:
        await anyio.sleep(HOUR_S / 4)
        assert parts(await usage(daemon)) == {"running": 4, "unrecorded": 6, "free": 2}


@pytest.mark.slow
@run
async def test_a_clock_that_jumps_counts_nothing_twice() -> None:
    world = GpuWorld(1)
    await world.next_hour()
    async with world.daemon() as daemon:
        await anyio.sleep(HOUR_S / 2)
        await usage(daemon)
        world.clock.wall_shift_ms -= HOUR_MS // 4
        await anyio.sleep(HOUR_S / 2)
        assert parts(await usage(daemon)) == {"free": 6}
        world.clock.wall_shift_ms += 2 * HOUR_MS  # as after a laptop's sleep
        assert parts(await usage(daemon)) == {"free": 6, "unrecorded": 16}


@pytest.mark.slow
@pytest.mark.parametrize("is_shared", [False, True])
def test_only_a_daemon_with_a_shared_store_writes_while_idle(is_shared: bool) -> None:
    async def scenario() -> None:
        world = GpuWorld(1)
        await world.next_hour()
        store = FaultyStore(world.database)
        store.is_shared = is_shared
        async with world.daemon(store=store) as daemon:
            await submit(daemon, lasting("a", "15m", resources=Resources(gpu_count=8)))
            await anyio.sleep(HOUR_S / 2 + 1)
            store.commits.clear()
            await anyio.sleep(HOUR_S)
            assert len(store.commits) == (12 if is_shared else 0)
        async with world.daemon(owner="two") as daemon:
            assert parts(await usage(daemon)) == {"running": 2, "free": 10}

    simulate(scenario())


@run
async def test_a_machine_without_gpus_stores_and_reports_nothing() -> None:
    world = World()
    async with world.daemon() as daemon:
        await submit(daemon)
        await anyio.sleep(400)
    async with world.daemon(owner="two") as daemon:
        assert await usage(daemon) is None and not await daemon.engine.records().scan(cluster_usage.PREFIX)


@pytest.mark.slow
@run
async def test_a_cluster_that_has_no_gpus_for_a_while_counts_nothing_then() -> None:
    world = GpuWorld(1)
    await world.next_hour()
    node = world.cluster.nodes["n0"]
    async with world.daemon() as daemon:
        await anyio.sleep(HOUR_S / 2)
        world.cluster.lose_node("n0")  # as when a Slurm allocation ends
        await anyio.sleep(2 * HOUR_S)
        world.cluster.add_node(node)
        await anyio.sleep(HOUR_S / 4)
        assert parts(await usage(daemon)) == {"free": 6}


def test_the_stored_size_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        async with World().daemon() as daemon:
            ledger = cluster_usage.ClusterLedger(leader_term(daemon).state, daemon.engine.records())
            for day in range(1, 10):
                await ledger.add(day * 24 * HOUR_MS, (day + 1) * 24 * HOUR_MS, [100_000_000] * 6)
                await ledger.save()
            records = await daemon.engine.records().scan(cluster_usage.PREFIX)
        assert [int(key.partition("/")[2]) // (24 * HOUR_MS) for key, _ in records] == [7, 8, 9]
        assert max(len(value) for _, value in records) < 3_000

    monkeypatch.setattr(cluster_usage, "MAX_DAYS_COUNT", 3)
    simulate(scenario())


def metric(daemon: Daemon, name: str) -> float:
    return float(re.search(f"^{re.escape(name)} (.*)", daemon.engine.metrics(), re.MULTILINE)[1])


@pytest.mark.slow
@pytest.mark.parametrize("has_known_start", [False, True])
def test_a_stall_of_two_hours_is_reported(has_known_start: bool) -> None:
    async def scenario() -> None:
        world = GpuWorld(4)
        await world.next_hour()
        async with world.daemon(scheduling=Scheduling(**OVERTAKES)) as daemon:

            async def alerts() -> list[str]:
                return [alert.text for alert in (await daemon.engine.overview(lambda project: True)).alerts]

            for command in submissions(**({"timeout": "10h"} if has_known_start else {})):
                await daemon.engine.ask(command)
            await daemon.engine.ask(Cancel(workflow=3, by="ann"))
            await anyio.sleep(2 * HOUR_S - 60)
            assert await alerts() == []
            await anyio.sleep(120)
            text = f"stalled by {NAMES['apps']}: 31 of 32 GPUs have been unused for 2h while other work waits"
            assert await alerts() == ([] if has_known_start else [f"{text}, and are reserved for {NAMES['llm']}"])
            assert parts(await usage(daemon)) == {"running": 2, "reserved": 62.5}
            assert metric(daemon, "ffd_stalled_gpus_ratio") == (0 if has_known_start else 31 / 32)
            assert metric(daemon, 'ffd_unallocated_gpus{class="reserved"}') == 31
            assert metric(daemon, 'ffd_gpu_seconds_total{class="reserved"}') == pytest.approx(31 * 7_260, rel=0.01)

            await daemon.engine.ask(Drain(nodes=tuple(world.cluster.nodes), by="ann"))
            await anyio.sleep(60)
            assert not any("reserved" in text for text in await alerts())
            assert metric(daemon, 'ffd_overhead_gpu_seconds_total{class="preempted"}') == pytest.approx(7_260, rel=0.01)

    simulate(scenario())
