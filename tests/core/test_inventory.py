"""Tests for storing incremental inventory updates and applying them to the capacity index."""

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace
from support import effort

from ffd.core import events as ev
from ffd.core.handlers.cluster.inventory import FEW_NODES_COUNT
from ffd.core.invariants import check
from ffd.core.model import Node, Rows, Use
from ffd.core.reports import InventoryReported
from ffd.core.spec import Resources
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

NODES = nodes(20, gpu_count=8, gpu_type="H100", cpu_millis=16_000, memory_bytes=64 << 30)


def busy_cluster() -> Cluster:
    cluster = Cluster(NODES, {"a": Behaviour(run_ms=1_000_000)})
    cluster.send(submit(spec(task("a", foreach=tuple(range(12)), resources=gpus(3)))))
    return cluster


def test_changing_one_node_writes_one_inventory_row() -> None:
    cluster = busy_cluster()
    changed = replace(NODES[3], labels={"rack": "r9"})
    decision = step(cluster.state, [InventoryReported((*NODES[:3], changed, *NODES[4:]))], 1)
    assert decision.events == [ev.NodesUpdated((changed,), ())]
    assert sorted(decision.rows.meta) == [f"inventory/{changed.name}", "nodes"]


def test_full_inventory_is_logged_periodically() -> None:
    cluster = busy_cluster()
    kinds = []
    for count in range(40):
        inventory = cluster.state.nodes
        changed = replace(inventory[count % 20], labels={"turn": str(count)})
        cluster.send(InventoryReported(tuple(changed if node.name == changed.name else node for node in inventory)))
        kinds.append(type(cluster.event_log[-1][1]))
    assert [number for number, kind in enumerate(kinds) if kind is ev.NodesChanged] == [19, 39]
    small_cluster = Cluster(NODES[:FEW_NODES_COUNT])
    small_cluster.send(InventoryReported(NODES[1:FEW_NODES_COUNT]))
    assert len(small_cluster.of(ev.NodesChanged)) == 2


def test_resources_used_outside_ffd_are_not_allocated() -> None:
    state = State()
    external = Use(cpu_millis=1_000, memory_bytes=1 << 30, slot_count=1, gpu_count=5, mig={"1g.10gb": 2})
    node = replace(NODES[0], mig={"1g.10gb": 3}, others=external)
    step(state, [InventoryReported((node,))], 1)
    capacity = state.capacity.nodes[node.name]
    for request, count in (
        (Resources(cpu_millis=5_000), 3),
        (Resources(gpu_count=1), 3),
        (Resources(gpu_count=1, gpu_millis=500), 6),
        (Resources(gpu_count=4), 0),
        (Resources(mig_count=1, mig_profile="1g.10gb"), 1),
    ):
        assert capacity.fit_count(request) == count, request
        command = submit(spec(task("a", foreach=tuple(range(9)), resources=request)))
        trial = State.load(Rows(meta=state_rows(state)))
        admitted = [event for event in step(trial, [command], 2).events if isinstance(event, ev.ItemAdmitted)]
        assert len(admitted) == count, request


def state_rows(state: State) -> dict[str, bytes]:
    fresh = State()
    return step(fresh, [InventoryReported(state.nodes)], 1).rows.meta


_use = st.builds(
    Use, cpu_millis=st.sampled_from((0, 4_000)), gpu_count=st.integers(0, 8), slot_count=st.sampled_from((0, 3))
)
_change = st.tuples(st.sampled_from(("others", "label", "gone", "back", "size")), st.integers(0, 19), _use)


@given(st.lists(st.lists(_change, min_size=1, max_size=4), max_size=12))
@settings(max_examples=effort.examples(40))
def test_capacity_index_tracks_every_inventory_change(batches: list[list[tuple[str, int, Use]]]) -> None:
    """After each step, the test cluster compares the free capacity with a full recomputation."""
    cluster = busy_cluster()
    inventory: dict[str, Node] = {node.name: node for node in NODES}
    for turn, changes in enumerate(batches):
        for change, number, use in changes:
            name = NODES[number].name
            if change == "gone":
                inventory.pop(name, None)
            elif change == "back":
                inventory.setdefault(name, NODES[number])
            elif name in inventory:
                fields = {"others": {"others": use}, "label": {"labels": {"turn": str(turn)}}, "size": {"gpu_count": 4}}
                inventory[name] = replace(inventory[name], **fields[change])
        cluster.send(InventoryReported(tuple(inventory[name] for name in sorted(inventory))))
        assert list(cluster.state.nodes) == [inventory[name] for name in sorted(inventory)]
    assert not check(cluster.state)
    before = cluster.state
    cluster.restart()
    assert cluster.state.nodes == before.nodes
