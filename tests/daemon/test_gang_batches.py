"""Test that batching a large gang's reports saves commits, but delays no decision and changes no event."""

import asyncio
import random
from unittest.mock import Mock

import pytest

from ffd.core.model import Timer
from ffd.core.reports import AnyReport, ReplicaExited, ReplicaSetUp, ReplicaStarted, TimerFired
from ffd.daemon.clock import SystemClock
from ffd.daemon.failpoints import Failpoints
from ffd.daemon.write_path.gang_batches import BATCHES_COUNT, MIN_REPLICAS_COUNT, GangBatches
from ffd.daemon.write_path.inbox import Entry, Inbox
from ffd.errors import Unavailable
from ffd.testing.builders import attempt, from_yaml, nodes, submit
from ffd.testing.cluster import Cluster

SIZE = 67
GANG, SMALL = attempt("gang"), attempt("small")
GANGS = {
    "plain": f"run: x, gang: {SIZE}",
    "leader": f"run: x, gang: {{replicas: {SIZE}, success: leader}}",
    "roles": "checkpoint: true, roles: {a: {run: x, replicas: 21}, b: {run: x, replicas: 46, service: true}}",
}


def launching(kind: str = "plain") -> Cluster:
    cluster = Cluster(nodes(2 * SIZE), is_checked=False)
    tasks = f"gang: {{{GANGS[kind]}}}, small: {{run: x, gang: {MIN_REPLICAS_COUNT - 1}}}"
    cluster.send(submit(from_yaml(f"tasks: {{{tasks}}}")))
    assert cluster.launch_requests.keys() == {GANG, SMALL}
    return cluster


def random_reports(rng: random.Random) -> list[AnyReport]:
    """Return a start and an exit for each rank, with a few duplicates. Some ranks may exit before others start."""
    start = rng.choice([ReplicaStarted, ReplicaSetUp])
    failing = rng.sample(range(SIZE), rng.choice([0, 1, 9]))
    run_time = rng.choice([0.5, 2])
    timed: list[tuple[float, AnyReport]] = []
    for rank in [*range(SIZE), *rng.sample(range(SIZE), 3)]:
        at = rng.random()
        timed.append((at, start(GANG, rank)))
        timed.append((at + run_time + rank / SIZE, ReplicaExited(GANG, rank, int(rank in failing))))
    return [report for _, report in sorted(timed, key=lambda pair: pair[0])]


@pytest.mark.parametrize("kind", GANGS)
@pytest.mark.parametrize("seed", range(8))
def test_every_effect_follows_the_same_report_as_without_batches(kind: str, seed: int) -> None:
    direct, batched = launching(kind), launching(kind)
    batches = GangBatches(batched.state, Mock(monotonic_ms=lambda: 0), poke=Mock())  # No alarm ever fires.
    steps_count = 0
    for report in random_reports(random.Random(seed)):
        direct.send(report)
        if entries := batches.sift([Entry(report, None)]):
            batched.send(*[entry.given for entry in entries])
            steps_count += 1
        assert batched.effects == direct.effects
        if current := direct.state.current(GANG):
            assert batched.state.current(GANG)[2].state == current[2].state
    assert batched.event_log == direct.event_log
    assert steps_count <= (SIZE if kind == "roles" else 4 * BATCHES_COUNT)


def test_a_small_task_overtakes_held_reports_but_their_own_timer_does_not() -> None:
    batches = GangBatches(launching().state, Mock(monotonic_ms=lambda: 0), poke=Mock())
    held, small = Entry(ReplicaStarted(GANG, 1), None), Entry(ReplicaStarted(SMALL, 1), None)
    assert batches.sift([held, small]) == [small]
    timer = Entry(TimerFired(Timer("start", GANG)), None)
    assert batches.sift([timer]) == [held, timer]


def test_a_held_report_passes_after_a_while_or_fails_with_the_leader_term() -> None:
    async def scenario() -> None:
        inbox = Inbox(100, Failpoints())
        inbox.batcher = GangBatches(launching().state, SystemClock(), inbox.poke)
        await inbox.report([ReplicaStarted(GANG, 1)])
        assert (await inbox.take(10))[0].given == ReplicaStarted(GANG, 1)

        telling = asyncio.create_task(inbox.tell(ReplicaSetUp(GANG, 2)))
        await inbox.wait_for_input()
        await inbox.report([ReplicaStarted(SMALL, 1)])
        assert len(await inbox.take(10)) == 1
        inbox.close(Unavailable("the term has ended"))
        with pytest.raises(Unavailable):
            await telling

    asyncio.run(scenario())
