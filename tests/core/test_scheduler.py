"""Test gang placement, the proposals of a scheduling cycle, and the skipping of blocked shapes."""

from collections.abc import Iterable
from typing import Any

import pytest

from ffd.core import effects as ef
from ffd.core import reports as rp
from ffd.core import step as core_step
from ffd.core.cluster.capacity import ClusterCapacity, mismatch_reason
from ffd.core.commands import Cordon, Suspend, Uncordon
from ffd.core.events import ItemAdmitted, NodesChanged
from ffd.core.limits import Limits
from ffd.core.model import Node, Place
from ffd.core.scheduler import gang_admission
from ffd.core.scheduler.cycle import ADMISSION_UNITS, Cycle
from ffd.core.scheduler.fit.placement import find_places
from ffd.core.scheduler.proposal import Proposal, verify
from ffd.core.spec import Gang, Resources, Task
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import attempt, gpus, nodes, rack, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

NEEDS_PYTHON = pytest.mark.skipif(
    not core_step.__file__.endswith(".py"), reason="compiled modules cannot be monkeypatched"
)


def place(
    inventory: Iterable[Node], gang_task: Task, *, taken: Iterable[Place] = (), domains: Iterable[str] = ()
) -> list[str] | None:
    """Return the node name for each rank, or None if the gang does not fit."""
    capacity = ClusterCapacity()
    capacity.replace(tuple(inventory))
    capacity.allocate(tuple(taken), Resources(gpu_count=1))
    placements = find_places(capacity, gang_task.resources, gang_task.gang, gang_task.gang.replicas, frozenset(domains))
    return None if placements is None else [placement.node for placement in placements]


def gang(replicas: int, resources: Resources = Resources(), **fields: Any) -> Task:  # noqa: B008
    return task("g", resources=resources, gang=Gang(replicas=replicas, **fields))


# --------------------------------------------------------------------------------------------------------- placement


def test_small_task_goes_to_fullest_node() -> None:
    """Whole nodes stay free for large gangs."""
    inventory = nodes(3, gpu_count=8)
    assert place(inventory, gang(1, gpus(1)), taken=[Place("n2", (0,))]) == ["n2"]


def test_gang_placement_is_all_or_nothing() -> None:
    inventory = nodes(3, gpu_count=2)
    assert place(inventory, gang(3, gpus(2))) == ["n1", "n2", "n3"]
    assert place(inventory, gang(4, gpus(2))) is None
    assert place(inventory, gang(6, gpus(1))) == ["n1", "n1", "n2", "n2", "n3", "n3"]


def test_replicas_get_distinct_gpus() -> None:
    capacity = ClusterCapacity()
    capacity.replace(nodes(1, gpu_count=4))
    gang_task = gang(2, gpus(2))
    assert find_places(capacity, gang_task.resources, gang_task.gang, 2) == (
        Place("n1", (0, 1)),
        Place("n1", (2, 3)),
    )


def test_gpu_models_are_tried_in_preference_order_and_never_mixed() -> None:
    inventory = (Node("a", gpu_type="A100", gpu_count=2), Node("h", gpu_type="H100", gpu_count=2))
    assert place(inventory, gang(1, gpus(1, "H100", "A100"))) == ["h"]
    assert place(inventory, gang(2, gpus(2, "H100", "A100"))) is None
    assert place(inventory, gang(2, gpus(2))) == ["a", "h"]
    assert place(inventory, gang(1, gpus(1, "B200"))) is None


RACKS = (*rack("r1", ["a", "b"], gpu_count=1), *rack("r2", ["c", "d", "e"], gpu_count=1))


def test_required_topology_picks_smallest_domain_that_fits() -> None:
    assert place(RACKS, gang(2, gpus(1), topology="same-rack")) == ["a", "b"]
    assert place(RACKS, gang(3, gpus(1), topology="same-rack")) == ["c", "d", "e"]
    assert place(RACKS, gang(4, gpus(1), topology="same-rack")) is None


def test_preferred_topology_falls_back_to_multiple_domains() -> None:
    assert place(RACKS, gang(4, gpus(1), topology="same-rack", topology_required=False)) == ["a", "c", "d", "e"]


def test_same_node_and_custom_topology_levels() -> None:
    assert place(nodes(2, gpu_count=2), gang(3, gpus(1), topology="same-node")) is None
    assert place(nodes(2, gpu_count=3), gang(3, gpus(1), topology="same-node")) == ["n1"] * 3
    zones = (Node("a", gpu_count=1, labels={"zone": "z"}), Node("b", gpu_count=1, labels={"zone": "z"}))
    assert place(zones, gang(2, gpus(1), topology="zone")) == ["a", "b"]


def test_unlabeled_nodes_do_not_share_domain() -> None:
    assert place(nodes(2, gpu_count=1), gang(2, gpus(1), topology="same-rack")) is None


def test_topology_with_restricts_gang_to_domain_of_other_task() -> None:
    assert place(RACKS, gang(1, gpus(1), topology="same-rack"), domains=["r2"]) == ["c"]
    cluster = Cluster(RACKS, {"a": Behaviour(run_ms=9_000)})
    near = task("near", resources=gpus(1), gang=Gang(topology="same-rack", topology_with=("a",)))
    cluster.send(submit(spec(task("a", resources=gpus(1), gang=Gang(replicas=3, topology="same-rack")), near)))
    item = cluster.state.workflows[1].tasks["near"].items[0]
    assert item.state == "ready"  # `a` runs in rack r2, which is full.


@pytest.mark.parametrize(
    ("resources", "why"),
    [
        (Resources(gpu_count=9), "has too few GPUs"),
        (Resources(gpu_count=1, gpu_types=("B200",)), "has H100"),
        (Resources(gpu_count=1, gpu_memory_bytes=100 * 10**9), "has GPUs with less memory (80GB)"),
        (Resources(cpu_millis=5_000), "has too little cpu"),
        (Resources(memory_bytes=5), "has too little memory"),
        (Resources(disk_bytes=5), "has too little disk"),
        (Resources(rdma=True), "has no rdma"),
        (Resources(mig_profile="1g.10gb", mig_count=1), "offers no MIG profiles"),
        (Resources(gpu_count=8, cpu_millis=4_000), ""),
    ],
)
def test_mismatch_reason_names_missing_resource(resources: Resources, why: str) -> None:
    assert (
        mismatch_reason(
            Node("n", gpu_type="H100", gpu_count=8, gpu_memory_bytes=80 * 10**9, cpu_millis=4_000), resources
        )
        == why
    )


# ---------------------------------------------------------------------------------------------------------- the cycle


def pending_state(*submits: Any, inventory: tuple[Node, ...] = (), limits: Limits | None = None) -> State:
    """Build a state in which the workflows are pending and the nodes have just joined."""
    state = State(limits)
    step(state, list(submits), 1)
    state.apply(NodesChanged(inventory), 1)
    return state


def proposals(state: State, now_ms: int = 1) -> list[Proposal]:
    """Run one cycle and return its proposals. Like `step`, apply each proposal before requesting the next."""
    applied, current_cycle = [], Cycle(state, now_ms)
    while (proposal := current_cycle.next()) is not None:
        assert verify(state, proposal)
        state.apply(ItemAdmitted(proposal.attempt, proposal.places), now_ms)
        applied.append(proposal)
    return applied


def proposed(state: State, now_ms: int = 1) -> list[tuple[int, str, int]]:
    return [(p.attempt.workflow, p.attempt.task, p.attempt.item) for p in proposals(state, now_ms)]


def test_queue_orders_by_priority_then_submission_then_task_then_item() -> None:
    two = spec(task("b"), task("a", foreach=(1, 2)))
    state = pending_state(submit(two), submit(two, priority=700), submit(two), inventory=nodes())
    each = [("b", 0), ("a", 0), ("a", 1)]
    assert proposed(state) == [(workflow, *item) for workflow in (2, 1, 3) for item in each]


def test_blocked_shape_does_not_block_other_shapes() -> None:
    big, small = task("big", replicas=9), task("small")
    state = pending_state(submit(spec(big, small)), submit(spec(big, small)), inventory=nodes(1, slot_count=2))
    assert proposed(state) == [(1, "small", 0), (2, "small", 0)]


@NEEDS_PYTHON
def test_blocked_shape_is_skipped_until_capacity_is_released(monkeypatch: pytest.MonkeyPatch) -> None:
    searches: list[int] = []
    real = gang_admission.find_places
    monkeypatch.setattr(gang_admission, "find_places", lambda *args: searches.append(1) or real(*args))
    cluster = Cluster(nodes(1, slot_count=1), {"a": Behaviour(run_ms=5_000)}, is_checked=False)
    cluster.send(submit(spec(task("a"))))
    cluster.send(submit(spec(task("g", replicas=5, foreach=tuple(range(100))))))
    searches.clear()
    cluster.send(rp.ReplicaStarted(attempt("a"), 0), rp.Poke())
    cluster.send(submit(spec(task("g", replicas=5))))
    assert searches == []
    cluster.send(rp.ReplicaExited(attempt("a"), 0, exit_code=0))
    assert searches == [1]


def test_cycle_stops_at_work_budget_and_continues_in_next_step() -> None:
    limits = Limits(cycle_work_count=4 * (1 + ADMISSION_UNITS))
    state = State(limits)
    decision = step(state, [rp.InventoryReported(nodes()), submit(spec(task("a", foreach=tuple(range(10)))))], 1)
    assert state.allocation_count == 4 and ef.Again() in decision.effects
    assert ef.Again() in step(state, [rp.Poke()], 2).effects and state.allocation_count == 8
    assert ef.Again() not in step(state, [rp.Poke()], 3).effects and state.allocation_count == 10


def test_suspended_workflow_is_not_proposed() -> None:
    state = pending_state(submit(spec(task("a"))), submit(spec(task("b"))), Suspend(workflow=1), inventory=nodes())
    assert proposed(state) == [(2, "b", 0)]


def test_elastic_gang_shrinks_only_after_wait() -> None:
    elastic = task("g", gang=Gang(replicas=4, min_replicas=2, wait_ms=1_000))
    state = pending_state(submit(spec(elastic)), inventory=nodes(1, slot_count=3))
    assert [len(p.places) for p in proposals(state, 1_000)] == []
    state.allow_smaller_gang(state.workflows[1], "g", 0)
    assert [len(p.places) for p in proposals(state, 1_001)] == [3]


@NEEDS_PYTHON
def test_rejected_proposal_is_retried_in_later_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """A bug in the planner must not make a step run forever (L7)."""
    state = State()
    monkeypatch.setattr(core_step, "verify", lambda state, proposal: False)
    step(state, [rp.InventoryReported(nodes()), submit(spec(task("a", foreach=(1, 2))))], 1)
    assert state.allocation_count == 0 and state.wants_cycle()
    monkeypatch.undo()
    step(state, [rp.Poke()], 2)
    assert state.allocation_count == 2


def test_shrunk_elastic_gang_overtakes_higher_priority_gang_waiting_for_full_size() -> None:
    """The higher-priority gang can never fit at full size, so no capacity is reserved for it."""
    elastic = spec(task("g", gang=Gang(replicas=4, min_replicas=2, wait_ms=1_000)))
    cluster = Cluster(nodes(1, slot_count=3), {"g": Behaviour(run_ms=60_000)})
    cluster.send(submit(elastic))
    cluster.run(900)
    cluster.send(submit(elastic, priority=900))
    assert cluster.state.allocation_count == 0
    cluster.run(500)
    assert [len(event.places) for event in cluster.of(ItemAdmitted) if event.attempt.workflow == 1] == [3]


def test_topology_with_is_retried_when_other_task_enters_new_domain() -> None:
    """The rack of the first `lead` item is full.

    `near` is ahead in the queue, so the cycle has already tried it when the second `lead` item enters the other rack.
    """
    inventory = (*rack("red", ["a"], gpu_count=2), *rack("blue", ["b"], gpu_count=4))
    cluster = Cluster(inventory, {"lead": Behaviour(run_ms=60_000)})
    near = task("near", "first", resources=gpus(1), gang=Gang(topology="same-rack", topology_with=("lead",)))
    lead = task("lead", resources=gpus(2), foreach=(1, 2))
    cluster.send(Cordon(nodes=("b",)), submit(spec(task("first"), near, lead)))
    cluster.run(2_000)
    cluster.send(Uncordon(nodes=("b",)))
    assert [event.attempt.task for event in cluster.of(ItemAdmitted)] == ["first", "lead", "lead", "near"]
