"""The conformance suite for `ports.Runtime`.

Call each function in `CHECKS` with a new, empty `World`, which represents the machine or cluster that runs the
replicas. A check may open several runtimes in turn to simulate daemon restarts, and it closes all of them. Checks wait
for reports instead of sleeping.

A check describes a replica's behavior as a `Wish`, and `World.order` turns that into a launch request. `opened` gives
a `Watched` runtime, through which the check launches it and awaits the reports.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Protocol

import msgspec

from ffd.core.effects import ROLE_FIELDS, Launch, RoleLaunch, Waiting
from ffd.core.model import AttemptId
from ffd.core.packed_env import metric_output_key
from ffd.core.reports import AnyReport, InventoryReported, JobSubmitted, LaunchFailed, ReplicaExited, ReplicaStarted
from ffd.core.spec import Gang, GangRole, Resources
from ffd.plugins.interfaces import optional
from ffd.plugins.ports import Found, Runtime

__all__ = ["CHECKS", "Check", "Wish", "World"]

PATIENCE_S = 60.0  # a check fails if an expected report takes longer than this
NEVER_MS = 3_600_000
TERM, KILL = 15, 9
CREDENTIALS = {"FFD_ADDRESS": "unix:/nowhere", "FFD_TOKEN": "t"}


class Wish(msgspec.Struct, frozen=True):
    """The behavior that a check requires from a replica.

    Attributes:
        exit_code: The code with which the replica exits.
        outputs: The (name, value) pairs that the replica writes as outputs.
        waits: Whether the replica runs until `World.finish` is called, instead of exiting immediately.
        ignores_term: Whether the replica ignores SIGTERM, so that stopping it requires SIGKILL.
        cannot_start: Whether the launch fails because of a user error.
        role: The gang role that the wish is for, or "". A check builds a gang with roles by calling `World.order` once
            for each role, with the size of the whole gang, and then combines the requests' programs.
    """

    exit_code: int = 0
    outputs: tuple[tuple[str, str], ...] = ()
    waits: bool = False
    ignores_term: bool = False
    cannot_start: bool = False
    role: str = ""


class World(Protocol):
    """A test adapter for the machine or cluster that runs the replicas. It outlives individual runtime instances."""

    async def open(self) -> Runtime:
        """Open a new runtime instance on this machine or cluster, as a newly started daemon would."""
        ...

    def order(self, attempt: AttemptId, wish: Wish, replicas: int = 1) -> Launch:
        """Build a launch request whose replicas behave as `wish` describes."""
        ...

    async def ready(self, attempt: AttemptId, rank: int) -> None:
        """Wait until a replica launched with `Wish.waits` is running and has set up its signal handling.

        Checks call this at most once per replica.
        """
        ...

    async def finish(self, found: Found) -> None:
        """Let a replica launched with `Wish.waits` exit, and wait until it has exited."""
        ...

    def starts(self, attempt: AttemptId, rank: int) -> int:
        """Return how many times the replica's command was actually started."""
        ...


def changes_of(world: World) -> Callable[[], None] | None:
    """Return the adapter's optional `change_nodes` method, or None if its nodes never change.

    Each call of `change_nodes` must add, remove or modify a node.
    """
    change_nodes: Callable[[], None] | None = getattr(world, "change_nodes", None)
    return change_nodes


Check = Callable[[World], Awaitable[None]]


class Watched:
    """A runtime together with the reports received from it so far, in order."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.reports: list[AnyReport] = []
        self._report_stream = runtime.watch()

    async def until(self, enough: Callable[[list[AnyReport]], bool]) -> None:
        """Receive reports until `enough(reports)` is true."""
        async with asyncio.timeout(PATIENCE_S):
            while not enough(self.reports):
                self.reports += await anext(self._report_stream)

    async def exits(self, attempt: AttemptId, count: int = 1) -> list[ReplicaExited]:
        """Wait for an attempt's first `count` exit reports, counting duplicates. Return them sorted by rank."""
        await self.until(lambda reports: len(exits_of(reports, attempt)) >= count)
        return sorted(exits_of(self.reports, attempt)[:count], key=lambda report: report.rank)

    async def started(self, attempt: AttemptId, count: int = 1) -> None:
        """Wait until the runtime has sent `count` start reports for an attempt."""
        await self.until(lambda reports: len(starts_of(reports, attempt)) >= count)

    async def launch(self, launch: Launch) -> None:
        await self.runtime.launch(launch, lambda: dict(CREDENTIALS))


def exits_of(told: list[AnyReport], attempt: AttemptId) -> list[ReplicaExited]:
    return [report for report in told if isinstance(report, ReplicaExited) and report.attempt == attempt]


def starts_of(told: list[AnyReport], attempt: AttemptId) -> list[ReplicaStarted]:
    return [report for report in told if isinstance(report, ReplicaStarted) and report.attempt == attempt]


@asynccontextmanager
async def opened(world: World) -> AsyncIterator[Watched]:
    """Open a runtime, watch its reports with a single consumer as a daemon does, and close it on exit."""
    runtime = await world.open()
    try:
        yield Watched(runtime)
    finally:
        await runtime.close()


def attempt_of(task: str, number: int = 1, item: int = 0) -> AttemptId:
    return AttemptId(7, task, item, number)


async def launched_waiting(watched: Watched, world: World, attempt: AttemptId, replicas: int = 1) -> list[Found]:
    """Launch replicas that run until they are finished or stopped, and return them once all are ready."""
    await watched.launch(world.order(attempt, Wish(waits=True), replicas))
    await watched.started(attempt, replicas)
    for rank in range(replicas):
        await world.ready(attempt, rank)
    return [replica for replica in await watched.runtime.list() if replica.attempt == attempt]


# ------------------------------------------------------------------------------------------------ starting, ending


async def a_replica_starts_and_then_exits(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("a")
        await watched.launch(world.order(attempt, Wish()))
        (exited,) = await watched.exits(attempt)
        assert (exited.rank, exited.exit_code, exited.signal, exited.kind) == (0, 0, 0, ""), exited
        kinds = [type(report) for report in watched.reports if not isinstance(report, JobSubmitted)]
        assert kinds == [ReplicaStarted, ReplicaExited], watched.reports


async def a_failure_has_its_exit_code(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("a")
        await watched.launch(world.order(attempt, Wish(exit_code=3)))
        (exited,) = await watched.exits(attempt)
        assert (exited.exit_code, exited.signal, exited.kind) == (3, 0, ""), exited


async def a_gang_reports_each_rank(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("gang")
        await watched.launch(world.order(attempt, Wish(), 4))
        exits = await watched.exits(attempt, 4)
        assert [exited.rank for exited in exits] == [0, 1, 2, 3]
        for rank in range(4):
            kinds = [type(report) for report in watched.reports if getattr(report, "rank", -1) == rank]
            assert kinds == [ReplicaStarted, ReplicaExited], kinds
            assert world.starts(attempt, rank) == 1


async def outputs_come_with_the_exit(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("a")
        outputs = (("rows", "12"), ("name", "a=b c"), ("rows", "13"), (metric_output_key("loss"), "0.5"))
        await watched.launch(world.order(attempt, Wish(outputs=outputs)))
        (exited,) = await watched.exits(attempt)
        assert exited.outputs == outputs, exited
        assert exited.output_fault == ""


async def a_launch_failure_is_reported(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("a")
        await watched.launch(world.order(attempt, Wish(cannot_start=True), 2))
        await watched.until(lambda reports: len(reports) >= 2)
        assert [type(report) for report in watched.reports] == [LaunchFailed, LaunchFailed]
        assert all(
            isinstance(report, LaunchFailed) and report.kind == "error" and report.message for report in watched.reports
        )
        assert await watched.runtime.list() == []


async def concurrent_exits_are_all_reported(world: World) -> None:
    async with opened(world) as watched:
        attempts = [attempt_of("many", item=item) for item in range(40)]
        for attempt in attempts:
            await watched.launch(world.order(attempt, Wish(exit_code=attempt.item % 3)))
        for attempt in attempts:
            (exited,) = await watched.exits(attempt)
            assert exited.exit_code == attempt.item % 3


# ----------------------------------------------------------------------------------------------------- idempotency


async def launching_twice_starts_once(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("a")
        request = world.order(attempt, Wish(waits=True, exit_code=5))
        await watched.launch(request)
        await watched.started(attempt)
        await watched.launch(request)
        await watched.started(attempt, 2)
        await world.ready(attempt, 0)
        await world.finish((await watched.runtime.list())[0])
        (exited,) = await watched.exits(attempt)
        assert exited.exit_code == 5
        await watched.launch(request)
        again = await watched.exits(attempt, 2)
        assert [report.exit_code for report in again] == [5, 5]
        assert world.starts(attempt, 0) == 1


async def a_late_launch_completes_a_gang(world: World) -> None:
    """Check that repeating a launch starts a gang's missing replicas, as is needed after a crash during launch."""
    async with opened(world) as watched:
        attempt = attempt_of("gang")
        await launched_waiting(watched, world, attempt)
        await watched.launch(world.order(attempt, Wish(waits=True), 3))
        await watched.until(lambda reports: {report.rank for report in starts_of(reports, attempt)} == {0, 1, 2})
        for rank in (1, 2):
            await world.ready(attempt, rank)
        assert [world.starts(attempt, rank) for rank in range(3)] == [1, 1, 1]
        await watched.runtime.stop(attempt, 3, 0, "cancelled")
        await watched.exits(attempt, 3)


async def report_only_launch_reports_unknown_replicas_as_lost(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("gang")
        request = world.order(attempt, Wish(waits=True), 2)
        await launched_waiting(watched, world, attempt)
        seen = len(watched.reports)
        await watched.launch(msgspec.structs.replace(request, report_only=True))
        (exited,) = await watched.exits(attempt)
        assert (exited.rank, exited.kind) == (1, "node-lost"), exited
        assert [type(report) for report in watched.reports[seen:]] == [ReplicaStarted, ReplicaExited]
        assert world.starts(attempt, 1) == 0
        await watched.runtime.stop(attempt, 1, 0, "cancelled")
        await watched.exits(attempt, 2)


# --------------------------------------------------------------------------------------------------------- stopping


async def stopping_ends_every_rank(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("gang")
        await launched_waiting(watched, world, attempt, 3)
        await watched.runtime.stop(attempt, 3, NEVER_MS, "cancelled")
        exits = await watched.exits(attempt, 3)
        assert [(exited.rank, exited.signal) for exited in exits] == [(0, TERM), (1, TERM), (2, TERM)], exits
        assert await watched.runtime.list() == []


async def ignoring_sigterm_leads_to_sigkill_after_the_grace_period(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("a")
        await watched.launch(world.order(attempt, Wish(waits=True, ignores_term=True)))
        await watched.started(attempt)
        await world.ready(attempt, 0)
        await watched.runtime.stop(attempt, 1, 50, "preempted")
        (exited,) = await watched.exits(attempt)
        assert exited.signal == KILL, exited


async def a_shorter_grace_wins(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("a")
        await watched.launch(world.order(attempt, Wish(waits=True, ignores_term=True)))
        await watched.started(attempt)
        await world.ready(attempt, 0)
        await watched.runtime.stop(attempt, 1, NEVER_MS, "preempted")
        await watched.runtime.stop(attempt, 1, 0, "cancelled")
        await watched.runtime.stop(attempt, 1, NEVER_MS, "cancelled")
        (exited,) = await watched.exits(attempt)
        assert exited.signal == KILL, exited


async def an_attempt_that_never_started_can_be_stopped(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("gang")
        await watched.runtime.stop(attempt, 2, 0, "cancelled")
        exits = await watched.exits(attempt, 2)
        assert [exited.rank for exited in exits] == [0, 1]
        await watched.launch(world.order(attempt, Wish(), 2))
        await watched.exits(attempt, 4)
        assert [world.starts(attempt, rank) for rank in (0, 1)] == [0, 0], "a replica started after its stop request"


async def an_exited_replica_can_be_stopped(world: World) -> None:
    async with opened(world) as watched:
        attempt = attempt_of("a")
        await watched.launch(world.order(attempt, Wish(exit_code=4)))
        await watched.exits(attempt)
        await watched.runtime.stop(attempt, 1, NEVER_MS, "cancelled")
        again = await watched.exits(attempt, 2)
        assert [exited.exit_code for exited in again] == [4, 4]


# --------------------------------------------------------------------------------------------------- daemon restart


async def running_replicas_are_adopted_after_a_restart(world: World) -> None:
    attempts = [attempt_of("a", item=item) for item in range(3)]
    async with opened(world) as watched:
        for attempt in attempts:
            await launched_waiting(watched, world, attempt)
    async with opened(world) as watched:
        replicas = await watched.runtime.list()
        assert [(replica.attempt, replica.rank) for replica in replicas] == [(attempt, 0) for attempt in attempts]
        await world.finish(replicas[1])
        await watched.exits(attempts[1])
        assert [replica.attempt for replica in await watched.runtime.list()] == [attempts[0], attempts[2]]
        for attempt in (attempts[0], attempts[2]):
            await watched.runtime.stop(attempt, 1, NEVER_MS, "cancelled")
            (exited,) = await watched.exits(attempt)
            assert exited.signal == TERM, exited
        assert all(world.starts(attempt, 0) == 1 for attempt in attempts)


async def exits_during_downtime_are_found_after_a_restart(world: World) -> None:
    attempt = attempt_of("a")
    async with opened(world) as watched:
        await watched.launch(world.order(attempt, Wish(waits=True, exit_code=6, outputs=(("x", "1"),))))
        await watched.started(attempt)
        await world.ready(attempt, 0)
        (replica,) = await watched.runtime.list()
    await world.finish(replica)
    async with opened(world) as watched:
        assert await watched.runtime.list() == []
        (exited,) = await watched.exits(attempt)
        assert (exited.exit_code, exited.outputs) == (6, (("x", "1"),)), exited


async def exits_are_reported_until_they_are_forgotten(world: World) -> None:
    attempts = [attempt_of("a", item=item) for item in range(3)]
    async with opened(world) as watched:
        for attempt in attempts:
            await watched.launch(world.order(attempt, Wish(exit_code=attempt.item)))
            await watched.exits(attempt)
        await watched.runtime.forget([attempts[1]])
    async with opened(world) as watched:
        assert await watched.runtime.list() == []
        await watched.until(lambda reports: len(reports) >= 2)
        exit_codes = {
            report.attempt: report.exit_code for report in watched.reports if isinstance(report, ReplicaExited)
        }
        assert exit_codes == {attempts[0]: 0, attempts[2]: 2}, exit_codes
        await watched.runtime.forget([attempts[0], attempts[2], attempt_of("unknown")])
    async with opened(world) as watched:
        assert await watched.runtime.list() == []
        last = attempt_of("last")
        await watched.launch(world.order(last, Wish()))
        await watched.exits(last)
        assert {report.attempt for report in watched.reports if isinstance(report, ReplicaExited)} == {last}


async def running_replicas_are_not_forgotten(world: World) -> None:
    attempt = attempt_of("gang")
    async with opened(world) as watched:
        await watched.launch(world.order(attempt, Wish(waits=True), 2))
        await watched.started(attempt, 2)
        for rank in (0, 1):
            await world.ready(attempt, rank)
        replicas = await watched.runtime.list()
        await world.finish(replicas[0])
        await watched.exits(attempt)
        await watched.runtime.forget([attempt])
        assert [replica.rank for replica in await watched.runtime.list()] == [1]
    async with opened(world) as watched:
        (survivor,) = await watched.runtime.list()
        assert survivor.rank == 1
        await world.finish(survivor)
        (exited,) = await watched.exits(attempt)
        assert exited.rank == 1


async def report_only_launch_resends_status_after_a_restart(world: World) -> None:
    running, ended = attempt_of("living"), attempt_of("ended")
    requests = [world.order(running, Wish(waits=True)), world.order(ended, Wish(exit_code=2))]
    async with opened(world) as watched:
        for request in requests:
            await watched.launch(request)
        await watched.exits(ended)
        await world.ready(running, 0)
    async with opened(world) as watched:
        await watched.runtime.list()
        for request in requests:
            await watched.launch(msgspec.structs.replace(request, report_only=True))
        await watched.started(running)
        assert {exited.exit_code for exited in await watched.exits(ended)} == {2}
        assert (world.starts(running, 0), world.starts(ended, 0)) == (1, 1)
        await watched.runtime.stop(running, 1, 0, "cancelled")
        await watched.exits(running)


# ------------------------------------------------------------------------------------------------------- gang roles


def _runs_gang_roles(watched: Watched, world: World) -> bool:
    return optional.capabilities_of(type(watched.runtime), getattr(world, "settings_table", None)).runs_gang_roles


async def _exits_of_ranks(watched: Watched, attempt: AttemptId, ranks: range) -> list[ReplicaExited]:
    """Wait for the exit of each rank, ignoring repeated reports."""
    await watched.until(lambda reports: {each.rank for each in exits_of(reports, attempt)}.issuperset(ranks))
    by_rank = {each.rank: each for each in exits_of(watched.reports, attempt)}
    return [by_rank[rank] for rank in ranks]


def _order_with_roles(world: World, attempt: AttemptId) -> Launch:
    """Build a request whose ranks 0 and 1 are a service, whose rank 2 is the lead role, and whose rank 3 fails."""
    wishes = {
        GangRole("server", 2, is_service=True): Wish(waits=True),
        GangRole("trainer"): Wish(waits=True, outputs=(("loss", "2"),)),
        GangRole("judge"): Wish(exit_code=3),
    }
    gang, roles = Gang(replicas=4, roles=tuple(wishes)), []
    for role, wish in wishes.items():
        order = world.order(attempt, msgspec.structs.replace(wish, role=role.name), gang.replicas)
        first, program = gang.ranks_of(role.name).start, {name: getattr(order, name) for name in ROLE_FIELDS}
        ports = ("http",) if role.is_service else ()
        is_lead = first == gang.lead_rank
        roles.append(RoleLaunch(role.name, first, role.replicas, role.is_service, is_lead, ports, **program))
    lead = msgspec.structs.replace(order, gang=gang, roles=tuple(roles)).for_rank(gang.lead_rank)
    return msgspec.structs.replace(lead, role=None)


async def _each_gang_role_runs_its_own_program(world: World) -> None:
    async with opened(world) as watched:
        if not _runs_gang_roles(watched, world):
            return
        attempt = attempt_of("gang")
        await watched.launch(_order_with_roles(world, attempt))
        await watched.started(attempt, 4)
        await watched.exits(attempt)
        for rank in range(3):
            await world.ready(attempt, rank)
        replicas = await watched.runtime.list()
        assert [replica.rank for replica in replicas] == [0, 1, 2], replicas
        await world.finish(replicas[2])
        trainer, judge = await _exits_of_ranks(watched, attempt, range(2, 4))
        assert (trainer.rank, trainer.exit_code, trainer.outputs) == (2, 0, (("loss", "2"),)), trainer
        assert (judge.rank, judge.exit_code, judge.outputs) == (3, 3, ()), judge
        await watched.runtime.stop(attempt, 4, NEVER_MS, "leader-done")
        assert [each.signal for each in await _exits_of_ranks(watched, attempt, range(2))] == [TERM, TERM]


async def _a_gang_with_roles_is_adopted_after_a_restart(world: World) -> None:
    attempt = attempt_of("gang")
    async with opened(world) as watched:
        if not _runs_gang_roles(watched, world):
            return
        request = _order_with_roles(world, attempt)
        await watched.launch(request)
        await watched.started(attempt, 4)
        await watched.exits(attempt)
        for rank in range(3):
            await world.ready(attempt, rank)
    async with opened(world) as watched:
        assert [replica.rank for replica in await watched.runtime.list()] == [0, 1, 2]
        await watched.launch(request)
        await watched.launch(msgspec.structs.replace(request, report_only=True))
        await watched.until(lambda reports: {each.rank for each in starts_of(reports, attempt)} >= {0, 1, 2})
        await watched.runtime.stop(attempt, 4, NEVER_MS, "cancelled")
        await _exits_of_ranks(watched, attempt, range(4))
        assert [world.starts(attempt, rank) for rank in range(4)] == [1, 1, 1, 1]


# ------------------------------------------------------------------------------------------------ nodes and features


async def the_inventory_is_sorted(world: World) -> None:
    async with opened(world) as watched:
        nodes = await watched.runtime.inventory()
        names = [node.name for node in nodes]
        assert names and names == sorted(names) and max(Counter(names).values()) == 1, names
        assert all(node.slot_count > 0 for node in nodes)


async def inventory_changes_are_reported_immediately(world: World) -> None:
    change = changes_of(world)
    async with opened(world) as watched:
        before = await watched.runtime.inventory()
        if change is None:
            return
        attempt = attempt_of("a")
        await launched_waiting(watched, world, attempt)
        for _ in range(2):
            change()
            nodes = before
            while nodes == before or nodes != await watched.runtime.inventory():  # a cluster may change further
                seen = len(watched.reports)
                await watched.until(lambda now: any(isinstance(new, InventoryReported) for new in now[seen:]))  # noqa: B023
                nodes = [report for report in watched.reports if isinstance(report, InventoryReported)][-1].nodes
            assert [node.name for node in nodes] == sorted(node.name for node in nodes)
            before = nodes
        await watched.runtime.stop(attempt, 1, 0, "cancelled")
        await watched.exits(attempt)


async def capabilities_and_placements_are_reported(world: World) -> None:
    """Check the runtime's declared capabilities and reported placements.

    A runtime that chooses nodes itself must include the node in every start and exit report. Other runtimes may omit
    it.
    """
    async with opened(world) as watched:
        runtime = watched.runtime
        names = {node.name for node in await runtime.inventory()}
        capabilities = optional.capabilities_of(type(runtime), getattr(world, "settings_table", None))
        assert capabilities.runs_images == runtime.runs_images
        attempt = attempt_of("gang")
        await launched_waiting(watched, world, attempt, 2)
        await runtime.stop(attempt, 2, 0, "cancelled")
        await watched.exits(attempt, 2)
        places = [report.place for report in watched.reports if isinstance(report, ReplicaStarted | ReplicaExited)]
        assert all(place.node in names for place in places if place is not None), places
        assert None not in places or not capabilities.places_itself, places


async def demand_is_accepted_at_any_time(world: World) -> None:
    async with opened(world) as watched:
        report_demand = optional.demand_of(watched.runtime)
        if report_demand is None:
            return
        waiting = Waiting(Resources(cpu_millis=1_000), Gang(replicas=2), 3)
        for demand in ((), (waiting,), (waiting,), (waiting, waiting), ()):
            await report_demand(demand)


CHECKS: tuple[Check, ...] = (
    a_replica_starts_and_then_exits,
    a_failure_has_its_exit_code,
    a_gang_reports_each_rank,
    outputs_come_with_the_exit,
    a_launch_failure_is_reported,
    concurrent_exits_are_all_reported,
    launching_twice_starts_once,
    a_late_launch_completes_a_gang,
    report_only_launch_reports_unknown_replicas_as_lost,
    stopping_ends_every_rank,
    ignoring_sigterm_leads_to_sigkill_after_the_grace_period,
    a_shorter_grace_wins,
    an_attempt_that_never_started_can_be_stopped,
    an_exited_replica_can_be_stopped,
    running_replicas_are_adopted_after_a_restart,
    exits_during_downtime_are_found_after_a_restart,
    exits_are_reported_until_they_are_forgotten,
    running_replicas_are_not_forgotten,
    report_only_launch_resends_status_after_a_restart,
    _each_gang_role_runs_its_own_program,
    _a_gang_with_roles_is_adopted_after_a_restart,
    the_inventory_is_sorted,
    inventory_changes_are_reported_immediately,
    capabilities_and_placements_are_reported,
    demand_is_accepted_at_any_time,
)
