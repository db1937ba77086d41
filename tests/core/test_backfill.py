"""Tests for backfill: which gangs get reservations, and when the gangs that they block are admitted.

The test cluster checks invariant L2 after every step: if no scheduling cycle is due, running one would change nothing.
"""

from ffd.core import events as ev
from ffd.core.commands import Cancel
from ffd.core.model import FOREVER_MS, Node
from ffd.core.policy import Policy
from ffd.core.spec import Gang
from ffd.testing.builders import gpus, nodes, rack, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster


def admitted(cluster: Cluster) -> list[int]:
    """Return the workflow ID of each admitted gang, in admission order."""
    return [event.attempt.workflow for event in cluster.of(ev.ItemAdmitted)]


def test_blocked_gang_is_admitted_when_the_only_reservation_moves() -> None:
    """A reservation for model A blocks a smaller gang until a higher-priority gang on model B takes the reservation."""
    inventory = (Node("a", gpu_type="A", gpu_count=4), Node("b", gpu_type="B", gpu_count=4))
    cluster = Cluster(inventory, policy=Policy(project_reservations_count=1, overtakes_count=0, preempt="off"))
    for model, count in (("A", 1), ("B", 1), ("A", 4), ("A", 2)):
        cluster.send(submit(spec(task("t", resources=gpus(count, model)))))
    assert admitted(cluster) == [1, 2]
    cluster.send(submit(spec(task("t", resources=gpus(4, "B"))), priority=800))
    assert admitted(cluster) == [1, 2, 4]


def test_blocked_gang_is_admitted_when_an_admission_changes_the_queue_order() -> None:
    """Project `less` is first in the queue, with a large gang that must wait and a small gang that fits.

    Admitting the small gang moves project `more` to the front, so the large gang's reservation no longer blocks `more`.
    """
    cluster = Cluster(nodes(1, gpu_count=8), policy=Policy(overtakes_count=0, preempt="off"))
    for project, count in (("more", 3), ("less", 2)):
        cluster.send(submit(spec(task("t", resources=gpus(count))), project=project))
    later = (("less", 4), ("less", 2), ("more", 1))
    cluster.send(*[submit(spec(task("t", resources=gpus(n))), project=name) for name, n in later])
    assert admitted(cluster) == [1, 2, 4, 5]


def test_colocated_gang_gets_a_reservation_once_it_becomes_feasible() -> None:
    """The gang must share a rack with `lead`, which first runs and fails in a rack that is too small for the gang."""
    inventory = (*rack("red", ["a"], gpu_count=1), *rack("blue", ["b1", "b2"], gpu_count=4))
    script = {"long": Behaviour(run_ms=60_000), "lead": Behaviour(exit_code=1)}
    cluster = Cluster(inventory, script, policy=Policy(preempt="off"))
    gang = Gang(replicas=2, topology="same-rack", topology_with=("lead",))
    lead, near = task("lead", resources=gpus(1), retries=1), task("near", resources=gpus(4), gang=gang)
    cluster.send(submit(spec(task("long", resources=gpus(4)))), submit(spec(lead, near)))
    cluster.send(submit(spec(task("never", resources=gpus(4), replicas=3))))
    assert reserved_start_times(cluster) == []
    cluster.run(1_500)
    assert reserved_start_times(cluster) == [FOREVER_MS]


def test_reservation_gets_a_start_time_when_the_blocking_task_is_stopped() -> None:
    """Once the start time is known, gangs that would delay it must wait."""
    cluster = Cluster(
        nodes(1, gpu_count=4),
        {"a": Behaviour(run_ms=60_000, stop_ms=5_000)},
        policy=Policy(project_reservations_count=1, preempt="off"),
    )
    for count in (3, 4, 2):
        cluster.send(submit(spec(task("a", resources=gpus(count)))))
    assert reserved_start_times(cluster) == [FOREVER_MS]
    cluster.run(1_000)
    cluster.send(Cancel(workflow=1))
    assert reserved_start_times(cluster) == [11_000]


def test_a_gang_keeps_its_nodes_when_running_tasks_exceed_their_estimates() -> None:
    """Jobs are estimated at 10 s, but one takes an hour.

    A few short tasks overtake the gang. After that none can, however often the gang's start is postponed.
    """
    cluster = Cluster(
        nodes(2, gpu_count=2),
        {"job[0]": Behaviour(run_ms=3_600_000), "job[2]": Behaviour(run_ms=900_000), "job": Behaviour(run_ms=10_000)},
        policy=Policy(overtakes_count=1, preempt="off"),
    )
    cluster.state.duration_estimates.learn("default/demo", "job", 10_000)
    job = task("job", resources=gpus(1), foreach=(0, 1, 2, 3))
    cluster.send(submit(spec(job)), submit(spec(task("gang", resources=gpus(2)))))
    for _ in range(40):
        cluster.send(submit(spec(task("short", resources=gpus(1)), name="short")))
        cluster.run(30_000)
    started = [event.attempt.task for event in cluster.of(ev.ItemAdmitted)]
    assert started.index("gang") <= 4 + 3, started


def test_blocked_gang_is_admitted_when_an_elastic_reservation_shrinks() -> None:
    """The elastic gang reserves all 8 GPUs, but only 4 after one second, which lets the small task start."""
    policy = Policy(overtakes_count=0, preempt="off")
    cluster = Cluster(nodes(1, gpu_count=8), {"long": Behaviour(run_ms=60_000)}, policy=policy)
    cluster.send(submit(spec(task("long", resources=gpus(5)))))
    elastic = task("elastic", resources=gpus(2), gang=Gang(replicas=4, min_replicas=2, wait_ms=1_000))
    cluster.send(submit(spec(elastic)), submit(spec(task("small", resources=gpus(1)))))
    assert admitted(cluster) == [1]
    cluster.run(2_000)
    assert admitted(cluster) == [1, 3]


def reserved_start_times(cluster: Cluster) -> list[int]:
    """Return the start time of each reservation."""
    return [reservation.start_at_ms for reservation in cluster.state.reservations.values()]
