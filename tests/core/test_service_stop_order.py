"""A task with `checkpoint` keeps its services until its other gang roles have exited."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from ffd.core import events as ev
from ffd.core.commands import Cancel
from ffd.daemon.backend.task_calls import stop_reason
from ffd.testing.builders import attempt, from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

GRACE_MS, STOP_AT_MS = 60_000, 10_000
WORKFLOW = """
tasks:
  t:
    checkpoint: %s
    resources: {gpus: 1}
    roles:
      a: {service: true, run: a}
      b: {replicas: 2, run: b}
      c: {service: true, run: c}
      d: {run: d}
"""
SERVICES, CLIENTS = (0, 3), (1, 2, 4)


def cancelled(checkpoint: str, stop_ms: list[int], start_ms: int | None = 0) -> Cluster:
    """Return a cluster whose gang has just been cancelled. `stop_ms` is the time that each rank takes to exit."""

    def behave(attempt: object, rank: int) -> Behaviour:
        return Behaviour(start_ms=0 if rank else start_ms, run_ms=10**9, stop_ms=stop_ms[rank])

    world = Cluster(nodes(1, gpu_count=5), behave, now_ms=1)
    world.send(submit(from_yaml(WORKFLOW % checkpoint)))
    world.run(STOP_AT_MS - 1)
    world.now_ms = STOP_AT_MS
    world.send(Cancel(workflow=1))
    return world


def exits_ms(world: Cluster) -> dict[int, int]:
    world.run(10 * GRACE_MS)
    assert world.of(ev.AttemptEnded)[0].outcome == "cancelled"
    return {event.rank: at_ms - STOP_AT_MS for at_ms, event in world.event_log if isinstance(event, ev.ReplicaEnded)}


@pytest.mark.parametrize("seed", range(20))
def test_services_stop_last_and_within_the_grace_period(seed: int) -> None:
    chance = random.Random(seed)
    stop_ms = [chance.choice([1000, 5000, 40_000, 2 * GRACE_MS]) for _ in range(5)]
    world = cancelled("{grace: 60s}", stop_ms)
    if seed % 2:
        world.restart()
    exits = exits_ms(world)
    assert [exits[rank] for rank in CLIENTS] == [min(stop_ms[rank], GRACE_MS) for rank in CLIENTS]
    last_ms = max(exits[rank] for rank in CLIENTS)
    assert [exits[rank] for rank in SERVICES] == [min(last_ms + stop_ms[rank], GRACE_MS) for rank in SERVICES]


@pytest.mark.parametrize(("checkpoint", "start_ms"), [("false", 0), ("true", None)])
def test_all_roles_stop_at_once_if_nothing_can_be_saved(checkpoint: str, start_ms: int | None) -> None:
    assert set(exits_ms(cancelled(checkpoint, [1000] * 5, start_ms)).values()) == {1000}


@pytest.mark.anyio
async def test_the_sdk_does_not_ask_a_service_to_stop_early() -> None:
    async def wait_durable() -> None:
        pass

    world = cancelled("true", [2000, 1000, 1000, 2000, 1000])
    term: Any = SimpleNamespace(state=world.state, commits=SimpleNamespace(wait_durable=wait_durable))
    assert [await stop_reason(term, attempt("t"), rank) for rank in (0, 1)] == ["", "cancelled"]
    world.run(1500)
    assert await stop_reason(term, attempt("t"), 0) == "cancelled"
