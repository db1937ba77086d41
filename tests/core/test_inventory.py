"""The inventory by differences: what is stored of it, and that the books follow exactly."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.handlers.report_handlers import FEW_NODES_COUNT
from ffd.core.invariants import check
from ffd.core.model import Node, Rows, Use
from ffd.core.reports import InventoryReported
from ffd.core.spec import Resources
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

MANY = nodes(20, gpu_count=8, gpu_type="H100", cpu_millis=16_000, memory_bytes=64 << 30)


def busy() -> Cluster:
    cluster = Cluster(MANY, {"a": Behaviour(run_ms=1_000_000)})
    cluster.send(submit(spec(task("a", foreach=tuple(range(12)), resources=gpus(3)))))
    return cluster


def test_one_changed_node_is_one_row() -> None:
    cluster = busy()
    changed = replace(MANY[3], labels={"rack": "r9"})
    decision = step(cluster.state, [InventoryReported((*MANY[:3], changed, *MANY[4:]))], 1)
    assert decision.events == [ev.NodesUpdated((changed,), ())]
    assert sorted(decision.rows.meta) == [f"inventory/{changed.name}", "nodes"]


def test_now_and_then_all_are_in_the_log_again() -> None:
    cluster = busy()
    kinds = []
    for count in range(40):
        there = cluster.state.nodes
        other = replace(there[count % 20], labels={"turn": str(count)})
        cluster.send(InventoryReported(tuple(other if one.name == other.name else one for one in there)))
        kinds.append(type(cluster.event_log[-1][1]))
    assert [number for number, kind in enumerate(kinds) if kind is ev.NodesChanged] == [19, 39]
    few = Cluster(MANY[:FEW_NODES_COUNT])
    few.send(InventoryReported(MANY[1:FEW_NODES_COUNT]))
    assert len(few.of(ev.NodesChanged)) == 2


def test_what_others_use_is_not_given_out() -> None:
    state = State()
    half = Use(cpu_millis=1_000, memory_bytes=1 << 30, slot_count=1, gpu_count=5, mig={"1g.10gb": 2})
    there = replace(MANY[0], mig={"1g.10gb": 3}, others=half)
    step(state, [InventoryReported((there,))], 1)
    books = state.capacity.nodes[there.name]
    for ask, count in (
        (Resources(cpu_millis=5_000), 3),
        (Resources(gpu_count=1), 3),
        (Resources(gpu_count=1, gpu_millis=500), 6),
        (Resources(gpu_count=4), 0),
        (Resources(mig_count=1, mig_profile="1g.10gb"), 1),
    ):
        assert books.fit_count(ask) == count, ask
        wanted = submit(spec(task("a", foreach=tuple(range(9)), resources=ask)))
        trial = State.load(Rows(meta=state_rows(state)))
        admitted = [event for event in step(trial, [wanted], 2).events if isinstance(event, ev.ItemAdmitted)]
        assert len(admitted) == count, ask


def state_rows(state: State) -> dict[str, bytes]:
    fresh = State()
    return step(fresh, [InventoryReported(state.nodes)], 1).rows.meta


_use = st.builds(
    Use, cpu_millis=st.sampled_from((0, 4_000)), gpu_count=st.integers(0, 8), slot_count=st.sampled_from((0, 3))
)
_change = st.tuples(st.sampled_from(("others", "label", "gone", "back", "size")), st.integers(0, 19), _use)


@given(st.lists(st.lists(_change, min_size=1, max_size=4), max_size=12))
@settings(max_examples=40, deadline=None)
def test_the_books_follow_every_change(batches: list[list[tuple[str, int, Use]]]) -> None:
    """The cluster checks after each step that what is free equals what follows from the nodes and reservations."""
    cluster = busy()
    there: dict[str, Node] = {node.name: node for node in MANY}
    for turn, changes in enumerate(batches):
        for what, number, use in changes:
            name = MANY[number].name
            if what == "gone":
                there.pop(name, None)
            elif what == "back":
                there.setdefault(name, MANY[number])
            elif name in there:
                fields = {"others": {"others": use}, "label": {"labels": {"turn": str(turn)}}, "size": {"gpu_count": 4}}
                there[name] = replace(there[name], **fields[what])
        cluster.send(InventoryReported(tuple(there[name] for name in sorted(there))))
        assert list(cluster.state.nodes) == [there[name] for name in sorted(there)]
    assert not check(cluster.state)
    before = cluster.state
    cluster.restart()
    assert cluster.state.nodes == before.nodes
