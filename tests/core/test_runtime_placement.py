"""Test that allocations and node failures follow the actual placement that a runtime reports."""

from ffd.core import events as ev
from ffd.core.model import AttemptId, Place
from ffd.core.pages import ItemPage
from ffd.core.reports import InventoryReported, ReplicaExited, ReplicaStarted
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.attempts import Histories

A = AttemptId(1, "a", 0, 1)
SILENT = Behaviour(start_ms=None, run_ms=1_000_000)


def admitted_cluster(replicas: int = 1, gpu_count: int = 2) -> Cluster:
    """Build a cluster with one admitted attempt whose replicas have not reported yet."""
    cluster = Cluster(nodes(3, gpu_count=4, gpu_type="H100"), {"a": SILENT})
    cluster.send(submit(spec(task("a", replicas=replicas, resources=gpus(gpu_count)))))
    return cluster


def free_gpus(cluster: Cluster) -> dict[str, int]:
    return {name: node.whole_count for name, node in cluster.state.capacity.nodes.items()}


def test_allocation_moves_to_reported_node() -> None:
    cluster = admitted_cluster()
    (planned,) = cluster.of(ev.ItemAdmitted)[0].places
    assert free_gpus(cluster) == {"n1": 4, "n2": 4, "n3": 4, planned.node: 2}
    actual = next(name for name in ("n1", "n2", "n3") if name != planned.node)
    cluster.send(ReplicaStarted(A, 0, place=Place(actual)))
    assert free_gpus(cluster) == {"n1": 4, "n2": 4, "n3": 4, actual: 2}
    (moved,) = cluster.of(ev.ReplicaMoved)
    assert moved == ev.ReplicaMoved(A, 0, Place(actual, (0, 1)))
    cluster.send(ReplicaStarted(A, 0, place=Place(actual)), ReplicaStarted(A, 0))
    assert len(cluster.of(ev.ReplicaMoved)) == 1, "a repeated placement must not emit another event"
    cluster.restart()
    assert free_gpus(cluster) == {"n1": 4, "n2": 4, "n3": 4, actual: 2}
    cluster.send(ReplicaExited(A, 0, exit_code=0, place=Place(actual)))
    assert free_gpus(cluster) == {"n1": 4, "n2": 4, "n3": 4}
    histories = Histories("a", range(1))
    for at_ms, event in cluster.event_log:
        histories.note(at_ms, (event,))
    assert histories.added_to(ItemPage(workflow="w.1", task="a", item=0, state="")).nodes == (actual,)


def test_allocation_uses_reported_gpus() -> None:
    cluster = admitted_cluster()
    (planned,) = cluster.of(ev.ItemAdmitted)[0].places
    cluster.send(ReplicaStarted(A, 0, place=Place(planned.node, (2, 3))))
    assert cluster.state.capacity.nodes[planned.node].gpus == [0, 1]


def test_failure_is_attributed_to_reported_node() -> None:
    cluster = admitted_cluster(replicas=2, gpu_count=4)
    admitted = [place.node for place in cluster.of(ev.ItemAdmitted)[0].places]
    (third,) = {"n1", "n2", "n3"} - set(admitted)
    cluster.send(ReplicaExited(A, 1, exit_code=1, kind="gpu-error", message="XID 79", place=Place(third)))
    cluster.send(ReplicaExited(A, 0, signal=15))
    assert [event.node for event in cluster.of(ev.NodeFailed)] == [third]


def test_allocation_on_unknown_node_applies_when_node_joins() -> None:
    cluster = admitted_cluster()
    cluster.send(ReplicaStarted(A, 0, place=Place("n9")))
    assert free_gpus(cluster) == {"n1": 4, "n2": 4, "n3": 4}
    assert cluster.state.workflows[1].tasks["a"].items[0].live.models == ("H100",)  # type: ignore[union-attr]
    more = nodes(9, gpu_count=4, gpu_type="H100")
    cluster.send(InventoryReported(more))
    assert free_gpus(cluster)["n9"] == 2
