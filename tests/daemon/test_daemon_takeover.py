"""Simulate leader election on a shared store with slow calls, partitions, crashes and wrong signs of death.

The main property is invariant S13: no daemon starts an effect once another daemon has taken the lease.
"""

import asyncio
import contextlib
from collections.abc import Callable
from random import Random

import anyio
import msgspec
import pytest
from anyio.abc import TaskGroup
from support import effort
from support.daemon.world import TTL_MS, World, ended, lasting, run, submit

from ffd.core.effects import Launch
from ffd.daemon import lease_guard
from ffd.daemon.app import Daemon
from ffd.errors import Unavailable
from ffd.host.config.settings import DaemonSettings
from ffd.plugins.ports import Credentials, Lease, LeaseInfo
from ffd.plugins.runtime.virtual.runtime import VirtualRuntime
from ffd.plugins.store import lease
from ffd.plugins.store.lease import Candidate, Claim
from ffd.plugins.store.memory import MemoryStore
from ffd.plugins.store.postgres.store import NoLock
from ffd.testing.simloop import simulate

FAULT_PERIOD_S = 60


class Machine(MemoryStore):
    """A daemon's machine, and its connection to a store that elects leaders as the Postgres store does."""

    def __init__(self, site: Site, name: str, ttl_ms: int = TTL_MS, *, lacks_promise: bool = False) -> None:
        super().__init__(site.database)
        self.name, self.site = name, site
        self.is_dead = self.is_cut_off = self.seems_dead = False
        self.delay_s: Callable[[], float] = lambda: 0.001  # one-way network latency
        self.epoch = self.calls_count = self.window_ms = 0
        self.candidate = Candidate(NoLock())
        if lacks_promise:
            self.promise_effect_window = None  # type: ignore[assignment,method-assign]
        deps = site.deps(self, owner=name)
        settings = msgspec.structs.replace(deps.settings, daemon=DaemonSettings(lease_ttl_ms=ttl_ms))
        self.daemon = Daemon(msgspec.structs.replace(deps, settings=settings, make_runtime=lambda: Runtime(self)))
        self.scope = anyio.CancelScope()
        site.machines[name] = self
        site.group.start_soon(self._run)

    async def _run(self) -> None:
        with self.scope:
            await self.daemon.run()

    def kill(self, *, leaves_sign: bool = True) -> None:
        self.is_dead, self.seems_dead = True, leaves_sign
        self.scope.cancel()

    def promise_effect_window(self, window_ms: int) -> None:
        self.window_ms = window_ms

    async def hold(self, owner: str, address: str, ttl_ms: int, now_ms: int, epoch: int = 0) -> Lease | LeaseInfo:
        self.calls_count += 1
        await anyio.sleep(self.delay_s())
        if self.is_cut_off:
            self.candidate.disconnected()
            raise Unavailable("the network is down")
        row, claim = self.database.lease, Claim(owner, address, ttl_ms, now_ms, epoch, self.window_ms)
        is_gone = row.held and self.candidate.is_overdue(row, claim) and self.site.machines[row.owner].seems_dead
        new_row = self.candidate.evaluate_claim(row, claim, is_holder_gone=is_gone)
        if new_row is not None:
            self.database.lease = new_row
            self.candidate.won(new_row)
            self.epoch = new_row.epoch
        await anyio.sleep(self.delay_s())
        return claim.lease(new_row.epoch) if new_row is not None else row.info()

    async def commit(self, batch):  # type: ignore[no-untyped-def]
        head = await super().commit(batch)
        await anyio.sleep(self.delay_s())  # the effects of this commit may now be late
        return head

    async def release(self, lease: Lease) -> None:
        if not self.is_dead and not self.is_cut_off:
            await super().release(lease)


class Runtime(VirtualRuntime):
    def __init__(self, machine: Machine) -> None:
        super().__init__(machine.site.cluster)
        self._machine = machine

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        if self._machine.epoch != self._machine.database.lease.epoch:
            self._machine.site.violations.append(f"{self._machine.name} launched {order.attempt.label()}")
        await super().launch(order, credentials)

    async def demand(self, waiting: object) -> None:
        if self._machine.epoch != self._machine.database.lease.epoch:
            self._machine.site.violations.append(f"{self._machine.name} requested nodes")


class Site(World):
    def __init__(self, group: TaskGroup) -> None:
        super().__init__()
        self.group = group
        self.machines: dict[str, Machine] = {}
        self.violations: list[str] = []

    def leader(self) -> Machine:
        return self.machines[self.database.lease.owner]

    async def seconds_until_leader_is(self, machine: Machine) -> float:
        started_s = anyio.current_time()
        while machine.daemon.engine.term is None:
            await anyio.sleep(0.01)
        return anyio.current_time() - started_s


@contextlib.asynccontextmanager
async def pair(*, lacks_promise: bool = False, standby_ttl_ms: int = TTL_MS):  # type: ignore[no-untyped-def]
    """Yield a site, its leader and its standby."""
    async with anyio.create_task_group() as group:
        site = Site(group)
        leader = Machine(site, "one", lacks_promise=lacks_promise)
        await anyio.sleep(1)
        standby = Machine(site, "two", standby_ttl_ms)
        await anyio.sleep(5)
        yield site, leader, standby
        group.cancel_scope.cancel()


# --------------------------------------------------------------------------------------------------------- the property


async def violations_of(seed: int) -> list[str]:
    """Run a chain of short tasks on two daemons under random faults, and return the late or repeated launches."""
    random = Random(seed)
    async with pair() as (site, leader, _):
        chain = [lasting(f"t{n}", "300ms", *([f"t{n - 1}"] if n else [])) for n in range(120)]
        workflow = (await submit(leader.daemon, *chain)).workflow
        until_s = anyio.current_time() + FAULT_PERIOD_S
        while anyio.current_time() < until_s:
            inject_fault(site, random)
            await anyio.sleep(random.uniform(0.1, 6))
            if random.random() < 0.5:
                repair(site)
        repair(site)
        await anyio.sleep(60)
        assert await ended(site.leader().daemon, workflow) == "succeeded"
        if site.started_count != len(chain):
            site.violations.append(f"{site.started_count} replicas started for {len(chain)} tasks")
    return site.violations


def inject_fault(site: Site, random: Random) -> None:
    living = [machine for machine in site.machines.values() if not machine.is_dead]
    machine = site.leader() if not site.leader().is_dead and random.random() < 0.6 else random.choice(living)
    kind = random.choice(("kill", "cut off", "slow", "slow", "slow"))
    if kind == "kill":
        machine.kill(leaves_sign=random.random() < 0.8)
        lacks_promise = random.random() < 0.3
        ttl_ms = random.choice((1_500, TTL_MS, 20_000))
        Machine(site, f"machine-{len(site.machines)}", ttl_ms, lacks_promise=lacks_promise)
        return
    machine.seems_dead = random.random() < 0.8
    machine.is_cut_off = kind == "cut off"
    longest_s = random.choice((1, 3, 15))
    machine.delay_s = lambda: random.uniform(0, longest_s) if random.random() < 0.5 else 0.001


def repair(site: Site) -> None:
    for machine in site.machines.values():
        machine.is_cut_off, machine.delay_s = False, lambda: 0.001


@effort.each_seed(range(8), fresh=100)
def test_no_effect_starts_after_a_takeover(seed: int) -> None:
    assert simulate(violations_of(seed)) == []


@pytest.mark.full
@pytest.mark.parametrize("mistake", ["effects until the TTL ends", "no wait for the window"])
def test_the_property_detects_an_unsafe_protocol(mistake: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if mistake == "no wait for the window":
        monkeypatch.setattr(lease, "EFFECT_WINDOW_MARGIN", 0.01)
    else:
        monkeypatch.setattr(lease_guard.LeaseGuard, "is_valid", lambda guard: not guard.has_expired())
    assert any(simulate(violations_of(seed)) for seed in range(12))


# ------------------------------------------------------------------------------------------------------------- examples


@pytest.mark.parametrize(
    ("lacks_promise", "leaves_sign", "least_s", "most_s"),
    [(False, True, 1, 1.6), (False, False, 9.7, 10.6), (True, True, 6.6, 10.6)],
)
def test_takeover_is_early_only_with_a_promise_and_a_sign_of_death(
    lacks_promise: bool, leaves_sign: bool, least_s: float, most_s: float
) -> None:
    async def scenario() -> None:
        async with pair(lacks_promise=lacks_promise) as (site, leader, standby):
            leader.kill(leaves_sign=leaves_sign)
            assert least_s <= await site.seconds_until_leader_is(standby) <= most_s

    simulate(scenario())


@pytest.mark.parametrize("lacks_promise", [False, True])
def test_a_standby_with_a_shorter_ttl_leaves_the_leader_alone(lacks_promise: bool) -> None:
    async def scenario() -> None:
        async with pair(lacks_promise=lacks_promise, standby_ttl_ms=1_500) as (site, leader, _):
            leader.is_cut_off = True
            await anyio.sleep(4)
            leader.is_cut_off = False
            await anyio.sleep(30)
            assert site.database.lease.epoch == 1

    simulate(scenario())


@run
async def test_a_distant_database_barely_delays_a_takeover() -> None:
    async with pair() as (site, leader, standby):
        standby.delay_s = lambda: 0.025
        await anyio.sleep(1)
        leader.kill(leaves_sign=False)
        assert await site.seconds_until_leader_is(standby) < 12


@run
async def test_a_blocked_read_does_not_make_a_fresh_renewal_look_old() -> None:
    async with pair(lacks_promise=True) as (site, _, standby):
        delays_s = iter([30.0])
        standby.delay_s = lambda: next(delays_s, 0.001)
        await anyio.sleep(60)
        assert site.database.lease.epoch == 1


@run
async def test_the_leader_survives_a_database_restart_even_if_the_standby_reconnects_first() -> None:
    async with pair() as (site, leader, standby):
        leader.is_cut_off = standby.is_cut_off = leader.seems_dead = True
        await anyio.sleep(5)
        for machine in (leader, standby):
            assert "the network is down" in (await machine.daemon.engine.status()).degraded
        standby.is_cut_off = False
        await anyio.sleep(1)
        leader.is_cut_off = False
        await anyio.sleep(5)
        assert site.database.lease.epoch == 1
        for machine in (leader, standby):
            assert (await machine.daemon.engine.status()).degraded == ""


@run
async def test_slow_renewals_pause_launches_but_do_not_end_the_term() -> None:
    async with pair() as (site, leader, _):
        leader.delay_s = lambda: 0.7
        await anyio.sleep(5)
        workflow = (await submit(leader.daemon)).workflow
        await anyio.sleep(30)
        assert site.started_count == 0
        assert "raise daemon.lease_ttl_ms" in (await leader.daemon.engine.why(workflow)).headline
        repair(site)
        assert await ended(leader.daemon, workflow) == "succeeded"
        assert site.database.lease.epoch == 1


@run
async def test_a_late_renewal_is_blamed_on_the_store_only_if_the_daemon_was_running() -> None:
    async with pair() as (_, leader, _):
        asyncio.get_running_loop()._virtual_s += 4  # type: ignore[attr-defined]
        assert "the daemon itself was paused" in (await leader.daemon.engine.status()).degraded
        await anyio.sleep(1)
        assert (await leader.daemon.engine.status()).degraded == ""
        leader.delay_s = lambda: 2
        await anyio.sleep(3)
        assert "the store has not confirmed" in (await leader.daemon.engine.status()).degraded


@run
async def test_a_thirty_second_lease_tolerates_a_slow_store_and_an_outage() -> None:
    async with pair() as (site, first, second):
        first.kill()
        second.kill()
        leader = Machine(site, "patient", 30_000)
        await anyio.sleep(40)
        epoch = site.database.lease.epoch
        leader.is_cut_off = True
        await anyio.sleep(15)
        leader.is_cut_off = False
        leader.delay_s = lambda: 0.6
        await anyio.sleep(5)
        assert await ended(leader.daemon, (await submit(leader.daemon)).workflow) == "succeeded"
        assert site.database.lease.epoch == epoch


@run
async def test_a_store_without_fast_takeover_is_renewed_three_times_per_ttl() -> None:
    async with pair(lacks_promise=True) as (_, leader, _):
        before = leader.calls_count
        await anyio.sleep(10 * TTL_MS / 1000)
        assert leader.calls_count - before == 30
