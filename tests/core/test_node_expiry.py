"""Tests that tasks avoid nodes that would expire before they finish, and that `ffd why` explains this."""

from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.commands import SetQuota
from ffd.core.model import Use
from ffd.core.reports import InventoryReported
from ffd.core.spec import Task, Timeouts
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.why import explain

HOUR_MS = 3_600_000
TWO_NODES = nodes(2, gpu_count=8, gpu_type="H100")


def cluster(*ends_hours: float) -> Cluster:
    """Build a cluster whose nodes n1, n2, ... expire after the given numbers of hours. Zero means never."""
    inventory = nodes(len(ends_hours), gpu_count=8, gpu_type="H100")
    expiring = [
        replace(node, ends_at_ms=round(hours * HOUR_MS)) for node, hours in zip(inventory, ends_hours, strict=True)
    ]
    return Cluster(tuple(expiring), lambda attempt, rank: Behaviour(run_ms=10 * HOUR_MS))


def timed_task(name: str, hours: float) -> Task:
    return task(name, resources=gpus(8), timeouts=Timeouts(run_ms=round(hours * HOUR_MS)))


def admitted(world: Cluster) -> dict[str, list[str]]:
    return {event.attempt.task: [place.node for place in event.places] for event in world.of(ev.ItemAdmitted)}


def test_task_is_placed_on_a_node_where_it_can_finish() -> None:
    world = cluster(2, 4)
    world.send(submit(spec(timed_task("long", 3))), submit(spec(timed_task("short", 1))))
    assert admitted(world) == {"long": ["n2"], "short": ["n1"]}


def test_task_that_cannot_finish_in_time_stays_pending_with_a_reason() -> None:
    world = cluster(2)
    world.send(submit(spec(timed_task("long", 3))), submit(spec(timed_task("short", 1))))
    assert admitted(world) == {"short": ["n1"]}, "a long task of the same shape must not block the short task"
    explanation = explain(world.state, 1, "long", 0, world.now_ms)
    cluster_check = next(check for check in explanation.checks if check.name == "cluster")
    assert cluster_check.verdict == "wait"
    assert "needs nodes that expire too soon (n1 expires in 2h, but the task takes 3h)" in cluster_check.detail
    assert not world.state.capacity.closed, "explaining a task must not leave nodes closed"
    world.send(InventoryReported(nodes(2, gpu_count=8, gpu_type="H100")[:1] + TWO_NODES[1:]))
    assert admitted(world)["long"] == ["n2"]


def test_task_of_unknown_duration_can_use_an_expiring_node() -> None:
    world = cluster(2)
    world.send(submit(spec(task("a", resources=gpus(8)))))
    assert admitted(world) == {"a": ["n1"]}


def test_nothing_starts_on_an_expired_node() -> None:
    world = cluster(1)
    world.now_ms = 2 * HOUR_MS
    world.send(submit(spec(task("a", resources=gpus(8)))))
    assert admitted(world) == {}


def test_reservation_avoids_nodes_that_expire_too_soon() -> None:
    """Node n1 is busy for 1 hour and n2 for 3. The next gang needs 3.5 hours, but n1 expires in 4."""
    world = cluster(4, 0)
    world.send(submit(spec(timed_task("one", 1))), submit(spec(timed_task("three", 3))))
    assert admitted(world) == {"one": ["n1"], "three": ["n2"]}
    world.send(submit(spec(timed_task("four", 3.5))), submit(spec(task("small", resources=gpus(1)))))
    (reservation,) = [entry for entry in world.state.reservations.values() if entry.request.gpu_count == 8]
    assert [place.node for place in reservation.places] == ["n2"]


def test_postponed_reservation_avoids_nodes_that_expire_too_soon() -> None:
    """The task on n1 outlasts its estimate of one hour. Node n3 becomes free before n2, but expires too soon."""
    first, second, third = nodes(3, gpu_count=8, gpu_type="H100")

    def behavior(attempt, rank):
        return Behaviour(run_ms=HOUR_MS if attempt.workflow == 1 else 10 * HOUR_MS)

    world = Cluster((first, second, replace(third, ends_at_ms=5 * HOUR_MS)), behavior)
    late = spec(task("late", resources=gpus(8)))
    world.send(submit(late))
    world.run(HOUR_MS + 60_000)
    for document in (late, spec(timed_task("long", 8)), spec(timed_task("short", 3))):
        world.send(submit(document))
    assert admitted(world) == {"late": ["n1"], "long": ["n2"], "short": ["n3"]}
    world.send(submit(spec(timed_task("next", 6))), submit(spec(task("small", resources=gpus(1)))))
    world.run(2 * HOUR_MS)
    world.send(submit(spec(task("wakes_the_scheduler"))))
    (reservation,) = [entry for entry in world.state.reservations.values() if entry.request.gpu_count == 8]
    assert {place.node for each in reservation.alternatives for place in each.places} == {"n1", "n2"}


def test_no_preemption_on_nodes_that_expire_too_soon() -> None:
    """A tenant reclaims its nominal quota only on nodes where its gang could finish."""
    for ends_hours, stopped_count in ((2, 0), (0, 1)):
        world = cluster(ends_hours)
        for name in ("lender", "borrower"):
            world.send(SetQuota(tenant=name, changes={"gpus": {"nominal": 8_000 if name == "lender" else 0}}))
        world.send(submit(spec(timed_task("theirs", 1.5)), project="borrower"))
        assert admitted(world) == {"theirs": ["n1"]}
        world.send(submit(spec(timed_task("mine", 3)), project="lender"))
        assert len(world.of(ev.AttemptStopping)) == stopped_count


def test_explanation_mentions_workloads_outside_ffd() -> None:
    world = Cluster((replace(TWO_NODES[0], others=Use(gpu_count=3)),))
    world.send(submit(spec(task("a", resources=gpus(8)))))
    explanation = explain(world.state, 1, "a", 0, world.now_ms)
    space = next(check for check in explanation.checks if check.name == "space")
    assert "n1 has 5 GPUs free, 8 needed (workloads outside ffd use 3 GPUs)" in space.detail
