"""Where replicas really run: a runtime that places them itself is believed, and what a node has or does follows."""

from __future__ import annotations

from ffd.core import events as ev
from ffd.core.model import AttemptId, Place
from ffd.core.pages import ItemPage
from ffd.core.reports import InventoryReported, ReplicaExited, ReplicaStarted
from ffd.core.views.attempts import Histories
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

A = AttemptId(1, "a", 0, 1)
SILENT = Behaviour(start_ms=None, run_ms=1_000_000)


def running(replicas: int = 1, gpu_count: int = 2) -> Cluster:
    """An attempt that was admitted to n1 (and n2), of which nothing has been heard."""
    world = Cluster(nodes(3, gpu_count=4, gpu_type="H100"), {"a": SILENT})
    world.send(submit(spec(task("a", replicas=replicas, resources=gpus(gpu_count)))))
    return world


def free(world: Cluster) -> dict[str, int]:
    return {name: one.whole_count for name, one in world.state.capacity.nodes.items()}


def test_room_is_held_where_the_replica_is() -> None:
    world = running()
    (known,) = world.of(ev.ItemAdmitted)[0].places
    assert free(world) == {"n1": 4, "n2": 4, "n3": 4, known.node: 2}
    there = next(name for name in ("n1", "n2", "n3") if name != known.node)
    world.send(ReplicaStarted(A, 0, place=Place(there)))
    assert free(world) == {"n1": 4, "n2": 4, "n3": 4, there: 2}
    (moved,) = world.of(ev.ReplicaMoved)
    assert moved == ev.ReplicaMoved(A, 0, Place(there, (0, 1)))
    world.send(ReplicaStarted(A, 0, place=Place(there)), ReplicaStarted(A, 0))
    assert len(world.of(ev.ReplicaMoved)) == 1, "the same place again is no news"
    world.restart()
    assert free(world) == {"n1": 4, "n2": 4, "n3": 4, there: 2}
    world.send(ReplicaExited(A, 0, exit_code=0, place=Place(there)))
    assert free(world) == {"n1": 4, "n2": 4, "n3": 4}
    histories = Histories("a", range(1))
    for at_ms, event in world.event_log:
        histories.note(at_ms, (event,))
    assert histories.added_to(ItemPage(workflow="w.1", task="a", item=0, state="")).nodes == (there,)


def test_the_gpus_that_a_runtime_names_are_those_that_are_taken() -> None:
    world = running()
    (known,) = world.of(ev.ItemAdmitted)[0].places
    world.send(ReplicaStarted(A, 0, place=Place(known.node, (2, 3))))
    assert world.state.capacity.nodes[known.node].gpus == [0, 1]


def test_the_real_node_is_blamed() -> None:
    world = running(replicas=2, gpu_count=4)
    admitted = [place.node for place in world.of(ev.ItemAdmitted)[0].places]
    (third,) = {"n1", "n2", "n3"} - set(admitted)
    world.send(ReplicaExited(A, 1, exit_code=1, kind="gpu-error", message="XID 79", place=Place(third)))
    world.send(ReplicaExited(A, 0, signal=15))
    assert [event.node for event in world.of(ev.NodeFailed)] == [third]


def test_a_node_that_nobody_knows_yet_holds_it_once_it_is_there() -> None:
    world = running()
    world.send(ReplicaStarted(A, 0, place=Place("n9")))
    assert free(world) == {"n1": 4, "n2": 4, "n3": 4}
    assert world.state.workflows[1].tasks["a"].items[0].live.models == ("H100",)  # type: ignore[union-attr]
    more = nodes(9, gpu_count=4, gpu_type="H100")
    world.send(InventoryReported(more))
    assert free(world)["n9"] == 2
