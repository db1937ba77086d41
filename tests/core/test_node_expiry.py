"""Nodes that end: nothing starts there that would not be over in time, and `why` says so."""

from __future__ import annotations

from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.commands import SetQuota
from ffd.core.model import Use
from ffd.core.reports import InventoryReported
from ffd.core.spec import Task, Timeouts
from ffd.core.views.why import explain
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

HOUR_MS = 3_600_000
TWO = nodes(2, gpu_count=8, gpu_type="H100")


def cluster(*ends_hours: float) -> Cluster:
    """Nodes n1, n2 ... that end so many hours from now; 0 = never."""
    there = nodes(len(ends_hours), gpu_count=8, gpu_type="H100")
    ends = [replace(node, ends_at_ms=round(hours * HOUR_MS)) for node, hours in zip(there, ends_hours, strict=True)]
    return Cluster(tuple(ends), lambda attempt, rank: Behaviour(run_ms=10 * HOUR_MS))


def of(name: str, hours: float) -> Task:
    return task(name, resources=gpus(8), timeouts=Timeouts(run_ms=round(hours * HOUR_MS)))


def admitted(world: Cluster) -> dict[str, list[str]]:
    return {event.attempt.task: [place.node for place in event.places] for event in world.of(ev.ItemAdmitted)}


def test_a_task_goes_where_it_can_finish() -> None:
    world = cluster(2, 4)
    world.send(submit(spec(of("long", 3))), submit(spec(of("short", 1))))
    assert admitted(world) == {"long": ["n2"], "short": ["n1"]}


def test_what_cannot_finish_waits_and_says_why() -> None:
    world = cluster(2)
    world.send(submit(spec(of("long", 3))), submit(spec(of("short", 1))))
    assert admitted(world) == {"short": ["n1"]}, "a long one ahead of it is of the same shape"
    found = explain(world.state, 1, "long", 0, world.now_ms)
    cluster_check = next(check for check in found.checks if check.name == "cluster")
    assert cluster_check.verdict == "wait"
    assert "only on nodes that end too early for it (n1 ends in 2h: it takes 3h)" in cluster_check.detail
    assert not world.state.capacity.closed, "to look at it closes nothing"
    world.send(InventoryReported(nodes(2, gpu_count=8, gpu_type="H100")[:1] + TWO[1:]))
    assert admitted(world)["long"] == ["n2"]


def test_what_takes_nobody_knows_how_long_may_go_there() -> None:
    world = cluster(2)
    world.send(submit(spec(task("a", resources=gpus(8)))))
    assert admitted(world) == {"a": ["n1"]}


def test_nothing_starts_on_a_node_whose_time_is_over() -> None:
    world = cluster(1)
    world.now_ms = 2 * HOUR_MS
    world.send(submit(spec(task("a", resources=gpus(8)))))
    assert admitted(world) == {}


def test_no_room_is_kept_where_it_could_not_finish_later() -> None:
    """Both nodes are busy, n1 for an hour, n2 for three. The next gang needs four hours, and n1 ends in four."""
    world = cluster(4, 0)
    world.send(submit(spec(of("one", 1))), submit(spec(of("three", 3))))
    assert admitted(world) == {"one": ["n1"], "three": ["n2"]}
    world.send(submit(spec(of("four", 3.5))), submit(spec(task("small", resources=gpus(1)))))
    (found,) = [one for one in world.state.reservations.values() if one.ask.gpu_count == 8]
    assert [place.node for place in found.places] == ["n2"]


def test_nobody_is_stopped_for_room_that_is_of_no_use() -> None:
    """What is due to a tenant is given back to it only where its gang could finish."""
    for ends_hours, stopped_count in ((2, 0), (0, 1)):
        world = cluster(ends_hours)
        for name in ("lender", "borrower"):
            world.send(SetQuota(tenant=name, changes={"gpus": {"nominal": 8_000 if name == "lender" else 0}}))
        world.send(submit(spec(of("theirs", 1.5)), project="borrower"))
        assert admitted(world) == {"theirs": ["n1"]}
        world.send(submit(spec(of("mine", 3)), project="lender"))
        assert len(world.of(ev.AttemptStopping)) == stopped_count


def test_others_are_named_when_they_are_in_the_way() -> None:
    world = Cluster((replace(TWO[0], others=Use(gpu_count=3)),))
    world.send(submit(spec(task("a", resources=gpus(8)))))
    found = explain(world.state, 1, "a", 0, world.now_ms)
    space = next(check for check in found.checks if check.name == "space")
    assert "n1 has 5 GPUs free, 8 needed (others use 3 GPUs)" in space.detail
