"""The start timeout of a gang with services: its length, and the replica that its error names."""

from itertools import permutations
from typing import Any

import pytest

from ffd.core import events as ev
from ffd.core.commands import SetTenant
from ffd.core.model import Cause
from ffd.core.reports import ReplicaExited, ReplicaStarted
from ffd.testing.builders import attempt, from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

MINUTE_MS = 60_000
WORKFLOW = """
tasks:
  t:
    timeout: {%s}
    roles:
      trainer: {run: train}
      rollout: {replicas: 2, service: true, ports: [metrics, http], ready: {port: http}, run: serve}
"""
NOT_READY = "replica 1 of gang role rollout was not ready on port http within "


@pytest.mark.parametrize(
    ("timeout", "limit_minutes", "late_ranks", "minutes", "kind", "message"),
    [
        ("start: 5m", 0, [2], 5, "timeout", f"{NOT_READY}5m (`timeout.start`)"),
        ("start: 5m", 9, [0, 2], 5, "launch", "replica 0 of gang role trainer (and 1 more) did not start within 5m"),
        ("start: 5m", 3, [2], 3, "timeout", f"{NOT_READY}3m (the project's maximum run time)"),
        ("", 3, [2], 3, "timeout", f"{NOT_READY}3m (the project's maximum run time)"),
    ],
)
@pytest.mark.parametrize("restarts", [False, True])
def test_the_error_names_the_late_replica(
    timeout: str, limit_minutes: int, late_ranks: list[int], minutes: int, kind: str, message: str, restarts: bool
) -> None:
    def behave(attempt: object, rank: int) -> Behaviour:
        return Behaviour(start_ms=None if rank in late_ranks else 0, run_ms=99 * MINUTE_MS, stop_ms=0)

    world = Cluster(nodes(3), behave, now_ms=1)
    world.send(SetTenant(tenant="lab", max_run_ms=limit_minutes * MINUTE_MS))
    world.send(submit(from_yaml(WORKFLOW % timeout), project="lab"))
    world.run(MINUTE_MS)
    if restarts:
        world._resend_status = lambda *replica: None  # The late replica is still not ready.
        world.restart()
    world.run(9 * MINUTE_MS)
    at_ms, ended = next(entry for entry in world.event_log if isinstance(entry[1], ev.AttemptEnded))
    assert (at_ms - 1, ended.cause.kind) == (minutes * MINUTE_MS, kind) and ended.cause.message.startswith(message)


def test_a_service_that_had_not_even_started_is_a_failed_launch() -> None:
    world = Cluster(nodes(3), lambda *_: Behaviour(start_ms=None, run_ms=10**9, stop_ms=10**9), now_ms=1)
    world.send(submit(from_yaml(WORKFLOW % "start: 5m")))
    world.send(ReplicaStarted(attempt("t"), 0))
    world.run(5 * MINUTE_MS + 1)
    assert world.of(ev.AttemptStopping)[0].cause.kind == "timeout"
    for rank, signal in ((0, 15), (2, 0), (1, 15)):
        world.send(ReplicaExited(attempt("t"), rank, exit_code=-1, signal=signal))
    cause = world.of(ev.AttemptEnded)[0].cause
    message = "replica 1 of gang role rollout did not start within 5m (`timeout.start`)"
    assert cause == Cause("launch", message, reason="start")


@pytest.mark.parametrize("order", [*permutations(range(3))], ids=str)
@pytest.mark.parametrize(
    ("how", "kind", "tail"),
    [
        ({"exit_code": -1, "signal": 15}, "timeout", "log of 2"),
        ({"exit_code": 1}, "timeout", "log of 2"),
        ({"exit_code": 0}, "timeout", "log of 2"),
        ({"exit_code": 1, "masks_secrets": False}, "timeout", ""),
        ({"exit_code": 143, "kind": "evicted"}, "evicted", "log of 2"),
    ],
)
def test_the_error_has_the_log_of_the_replica_that_was_not_ready(
    order: tuple[int, ...], how: dict[str, Any], kind: str, tail: str
) -> None:
    world = Cluster(nodes(3), lambda *_: Behaviour(start_ms=None, run_ms=10**9, stop_ms=10**9), now_ms=1)
    world.send(submit(from_yaml(WORKFLOW % "start: 5m" + "    secrets: {KEY: a/k}")))
    for rank in (0, 1):
        world.send(ReplicaStarted(attempt("t"), rank))
    world.run(5 * MINUTE_MS + 1)
    for position, rank in enumerate(order):
        fields = {"masks_secrets": True, **(how if rank == 2 else {"exit_code": -1, "signal": 15})}
        world.send(ReplicaExited(attempt("t"), rank, tail=f"log of {rank}", at_ms=10**6 + position, **fields))
    cause = world.of(ev.AttemptEnded)[0].cause
    assert (cause.kind, cause.rank, cause.tail) == (kind, 2, tail)
    assert cause.message.startswith(NOT_READY) == (kind == "timeout")
