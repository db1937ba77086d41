"""Tests for the cluster views: node status, GPUs by model, drain previews and the queue."""

import pytest
from msgspec.structs import replace

from ffd.cli.authoring.fit_check import verdict
from ffd.core import events as ev
from ffd.core.commands import Cordon, Drain, NodesMarked, Uncordon
from ffd.core.pages import GpuPage, GpuPhases
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.spec import Checkpoint, Timeouts
from ffd.errors import Refusal
from ffd.testing.builders import gpus, nodes, rack, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views import cluster as cluster_views
from ffd.views.cluster import drain_page, gpu_pages, node_detail, node_pages, queue_pages
from ffd.views.why import explain

INVENTORY = (
    *rack("r1", ("a1", "a2"), gpu_type="A100", gpu_count=4),
    *rack("r2", ("h1", "h2"), gpu_type="H100", gpu_count=8),
    *rack("r3", ("h3",), gpu_type="H100", gpu_count=8),
)
SLOW = Behaviour(run_ms=600_000, stop_ms=2_000)


def cluster(*tasks: object, script: dict[str, Behaviour] | None = None, **fields: object) -> Cluster:
    world = Cluster(INVENTORY, script or {"train": SLOW, "other": SLOW}, **fields)  # type: ignore[arg-type]
    if tasks:
        world.send(submit(spec(*tasks)))  # type: ignore[arg-type]
        world.run(1_000)
    return world


def states(world: Cluster) -> dict[str, str]:
    return {page.name: page.state for page in node_pages(world.state)}


def test_node_page_shows_state_and_reason() -> None:
    world = cluster(task("train", resources=gpus(8)))
    (used,) = [place.node for event in world.of(ev.ItemAdmitted) for place in event.places]
    world.send(Cordon(nodes=("a1",), by="ann", why="disk"), Drain(nodes=(used, "a2"), by="ann"))
    assert {name: state for name, state in states(world).items() if state != "ready"} == {
        "a1": "cordoned", "a2": "cordoned", used: "draining",
    }  # fmt: skip
    reasons = {page.name: page.why for page in node_pages(world.state)}
    assert (reasons["a1"], reasons["a2"]) == ("cordoned by ann: disk", "drained by ann")
    world.run(3_000)
    assert states(world)[used] == "cordoned", "the drain has finished"
    world.send(Uncordon(nodes=("a1", "a2", used)))
    assert set(states(world).values()) == {"ready"}


def test_node_page_shows_quarantine_and_probation() -> None:
    policy = Policy(quarantine_failures_count=1, quarantine_ms=10_000)
    world = cluster(script={"train": Behaviour(kind="gpu-error")}, policy=policy)
    world.send(submit(spec(task("train", resources=gpus(8)))))
    world.run(1_200)
    (page,) = [page for page in node_pages(world.state) if page.state == "quarantined"]
    assert page.why == "quarantined after failures of 1 item (most recent: gpu-error)"
    assert page.until_at_ms == world.of(ev.NodeQuarantined)[0].until_at_ms > 10_000
    world.run(10_000)
    (page,) = [page for page in node_pages(world.state) if page.state == "probation"]
    assert page.why.startswith("was quarantined after ")


def test_lost_node_is_still_listed_if_it_was_cordoned() -> None:
    world = cluster()
    world.send(Cordon(nodes=("a1",), why="disk"))
    world.lose("a1")
    world.lose("a2")
    assert states(world) == {"a1": "lost", "h1": "ready", "h2": "ready", "h3": "ready"}
    assert node_detail(world.state, "a1").node.why == "cordoned: disk"


def test_node_cordoned_in_kubernetes_is_temporarily_unavailable() -> None:
    """The taint is temporary, so tasks that need the node stay pending and are not reported as infeasible."""
    key = "node.kubernetes.io/unschedulable"
    inventory = tuple(
        replace(node, taints=(key,), conditions={key: "cordoned in Kubernetes"}) if node.gpu_type == "A100" else node
        for node in INVENTORY
    )
    world = Cluster(inventory, {"train": SLOW})
    request = replace(gpus(4), gpu_types=("A100",))
    assert not world.send(submit(spec(task("train", resources=request))))[0].warnings
    world.run(1_000)
    assert (states(world)["a1"], node_pages(world.state)[0].why) == ("cordoned", "cordoned in Kubernetes")
    (page,) = [page for page in gpu_pages(world.state) if page.model == "A100"]
    assert (page.free_count, page.cordoned_count, page.gang_replicas) == (0, 8, 0)
    headline = explain(world.state, 1, "train", 0, world.now_ms).headline
    assert "needs nodes that are not accepting work (a1 cordoned in Kubernetes, a2" in headline
    assert world.state.capacity.unschedulable_count == 2
    assert world.send(Uncordon(nodes=("a1", "h1"))) == [
        NodesMarked(("a1", "h1"), closed={"a1": "cordoned in Kubernetes"})
    ]
    workflow = spec(task("train", resources=request))
    assert (
        verdict(workflow, node_pages(world.state)) == "yes, but there is currently not enough free capacity for train"
    )
    world.send(InventoryReported(INVENTORY))
    world.run(1_000)
    assert world.of(ev.ItemAdmitted)


def test_node_list_is_paginated() -> None:
    world = cluster()
    world.send(Cordon(nodes=("a2", "h1")))
    world.lose("a2")
    names, after = list[str](), ""
    while pages := node_pages(world.state, after, 2):
        names += [page.name for page in pages]
        after = names[-1]
    assert names == ["a1", "a2", "h1", "h2", "h3"]


def test_node_detail_lists_allocations() -> None:
    world = cluster(task("train", resources=gpus(4, "H100"), replicas=2), task("other", resources=gpus(1, "A100")))
    detail = node_detail(world.state, "h1")
    (allocation,) = detail.holds
    assert (allocation.workflow, allocation.task, allocation.state, allocation.replica_count) == (
        "demo.1",
        "train",
        "running",
        2,
    )
    assert allocation.gpus == tuple(range(8))
    assert detail.node.gpu_free_millis == (0,) * 8
    with pytest.raises(Refusal) as refusal:
        node_detail(world.state, "h11")
    assert (refusal.value.code, refusal.value.hint) == ("not_found", "did you mean h1?")


def test_gpus_by_model() -> None:
    world = cluster(task("train", resources=gpus(3, "H100")))
    (used,) = [place.node for event in world.of(ev.ItemAdmitted) for place in event.places]
    a100, h100 = gpu_pages(world.state)
    assert a100 == GpuPage(
        model="A100", node_count=2, total_count=8, free_count=8, gang_replicas=2, gang_gpus_count=4,
        domains={"same-rack": 2}, phases=GpuPhases(),
    )  # fmt: skip
    assert (h100.total_count, h100.used_count, h100.free_count, h100.fragmented_count) == (24, 3, 21, 5)
    assert (h100.gang_replicas, h100.gang_gpus_count) == (2, 8)
    world.send(Cordon(nodes=(used,)))
    h100 = gpu_pages(world.state)[1]
    assert (h100.used_count, h100.free_count, h100.fragmented_count, h100.cordoned_count) == (3, 16, 0, 5)
    assert h100.total_count == h100.used_count + h100.free_count + h100.cordoned_count + h100.quarantined_count


def test_reported_largest_gang_matches_the_scheduler() -> None:
    world = cluster(task("other", resources=gpus(1, "H100")))
    page = gpu_pages(world.state)[1]
    full_node = gpus(page.gang_gpus_count, "H100")
    for replicas, fits in ((page.gang_replicas + 1, False), (page.gang_replicas, True)):
        world.send(submit(spec(task("train", replicas=replicas, resources=full_node))))
        item_states = [
            live.tasks["train"].items[0].state for live in world.state.workflows.values() if "train" in live.tasks
        ]
        assert (item_states[-1] != "ready") is fits


def test_drain_preview_is_read_only_and_matches_the_drain() -> None:
    train = task("train", replicas=2, resources=gpus(4, "H100"), checkpoint=Checkpoint(grace_ms=7_000))
    script = {"train": Behaviour(run_ms=10_000, stop_ms=100, checkpoint={"step": 1}), "other": SLOW}
    world = cluster(train, task("other", resources=gpus(8, "H100")), script=script)
    world.run(6_000)
    names = tuple(dict.fromkeys(place.node for place in world.of(ev.ItemAdmitted)[0].places))
    before = (
        [capacity.snapshot() for capacity in world.state.capacity.order],
        dict(world.state.capacity.closed),
        world.state.capacity.version,
    )
    page = drain_page(world.state, names, {}, None, world.now_ms)
    assert (
        [capacity.snapshot() for capacity in world.state.capacity.order],
        world.state.capacity.closed,
        world.state.capacity.version,
    ) == before
    (stop,) = page.stops
    assert (stop.task, stop.replica_count, stop.gpu_millis, stop.grace_ms) == ("train", 2, 8_000, 7_000)
    assert (stop.has_checkpoint, stop.lost_ms) == (True, world.now_ms - 5_100)
    assert page.lost_gpu_ms == 8 * stop.lost_ms
    assert page.waiting_count == 0 and not set(stop.elsewhere) & set(names)
    world.send(Drain(nodes=names))
    (stopping,) = world.of(ev.AttemptStopping)
    assert (stopping.attempt.task, stopping.grace_ms) == ("train", 7_000)
    world.run(1_000)
    assert tuple(dict.fromkeys(place.node for place in world.of(ev.ItemAdmitted)[-1].places)) == stop.elsewhere


def test_drain_preview_counts_gangs_that_would_become_pending() -> None:
    world = cluster(task("train", replicas=3, resources=gpus(8)))
    page = drain_page(world.state, (), {"rack": "r3"}, 100, world.now_ms)
    assert (page.nodes, page.waiting_count, page.stops[0].elsewhere) == (("h3",), 1, ())
    assert (page.stops[0].grace_ms, page.stops[0].has_checkpoint) == (100, False)
    with pytest.raises(Refusal):
        drain_page(world.state, ("unknown",), {}, None, 0)


# ------------------------------------------------------------------------------------------------- queue, explanations


def cluster_with_pending_gangs() -> Cluster:
    """Return a cluster in which `train` holds all H100 nodes for up to 100 s and `next` waits for them.

    The infeasible task `small` adds a second shape to the queue, because identical gangs need no reservation.
    """
    timeouts = Timeouts(run_ms=100_000)
    train = task("train", replicas=3, resources=gpus(8, "H100"), timeouts=timeouts)
    world = cluster(train, task("next", replicas=3, resources=gpus(8, "H100")))
    world.send(submit(spec(task("small", resources=gpus(64, "A100")), name="never")))
    return world


def test_queue_shows_the_reserved_start_time() -> None:
    world = cluster_with_pending_gangs()
    (page, never) = queue_pages(world.state)
    assert page.head == "demo.1/next[0]"
    assert 100_000 <= page.expected_at_ms <= 100_100, "expected the start time of train plus its timeout"
    assert (never.head, never.expected_at_ms) == ("never.1/small[0]", 0)
    assert (page.reason, never.reason[:20]) == ("not enough free resources", "will never run here:")


def test_queue_hides_a_start_time_postponed_by_a_higher_priority_gang() -> None:
    train = task("train", replicas=2, resources=gpus(8, "H100"), timeouts=Timeouts(run_ms=100_000))
    world = cluster(train, task("next", replicas=3, resources=gpus(8, "H100")))
    world.send(submit(spec(task("small", resources=gpus(64, "A100")))))
    assert queue_pages(world.state)[0].expected_at_ms
    world.send(submit(spec(task("urgent", resources=gpus(8, "H100"))), priority=900))
    assert world.of(ev.ItemAdmitted)[-1].attempt.task == "urgent" and world.state.reservations
    assert queue_pages(world.state)[0].expected_at_ms == 0, "the duration of the urgent task is unknown"


def test_queue_reasons_mention_reservations_and_cordoned_nodes() -> None:
    hour, day = Timeouts(run_ms=3_600_000), Timeouts(run_ms=86_400_000)
    train = task("train", resources=gpus(8, "H100"), timeouts=hour)
    world = cluster(train, task("other", replicas=3, resources=gpus(8, "H100")))
    world.send(submit(spec(task("long", resources=gpus(1, "H100"), timeouts=day))))
    assert [page.reason for page in queue_pages(world.state)] == [
        "not enough free resources", "held back: it would delay a gang ahead of it",
    ]  # fmt: skip
    world.send(Cordon(nodes=("h3",), by="root", why="dimm"))
    assert queue_pages(world.state)[0].reason == "needs nodes that are not accepting work (h3 cordoned by root: dimm)"


def test_long_queue_lists_only_the_first_lanes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_views, "MAX_QUEUE_LANES", 2)
    world = cluster(task("train", replicas=3, resources=gpus(8, "H100")))
    for project in ("p", "q", "r", "s"):
        world.send(submit(spec(task("a", foreach=(1, 2), resources=gpus(8, "H100"))), project=project))
    shown = [(page.position, page.project, page.waiting_count) for page in queue_pages(world.state)]
    assert shown == [(1, "p", 2), (2, "q", 2), (3, "", 4)]
    assert [(page.position, page.project) for page in queue_pages(world.state, "s")] == [(4, "s")]
    assert queue_pages(world.state)[2].reason == "later gangs are not listed; filter by project to see more"


def test_reservation_is_recomputed_when_its_node_is_cordoned() -> None:
    world = cluster_with_pending_gangs()
    assert queue_pages(world.state)[0].expected_at_ms
    world.send(Cordon(nodes=("h2",)))
    world.send(submit(spec(task("small", resources=gpus(1, "A100")), name="other")))  # Triggers a scheduling cycle.
    assert [page.expected_at_ms for page in queue_pages(world.state)] == [0, 0], "the gang no longer fits"
    world.send(Uncordon(nodes=("h2",)))
    assert queue_pages(world.state)[0].expected_at_ms, "the gang fits again"


def test_explanation_lists_cordoned_nodes() -> None:
    world = cluster_with_pending_gangs()
    headline = explain(world.state, 1, "next", -1, world.now_ms).headline
    assert "not accepting work" not in headline
    world.send(Cordon(nodes=("h2", "a1"), by="ann", why="disk"))
    headline = explain(world.state, 1, "next", -1, world.now_ms).headline
    assert "(h2 cordoned by ann: disk)" in headline


def test_a_cordon_or_drain_without_a_reason_keeps_the_earlier_one() -> None:
    world = Cluster(nodes(1))
    for command, expected in [
        (Cordon(nodes=("n1",), by="ann", why="RMA"), "cordoned by ann: RMA"),
        (Cordon(nodes=("n1",), by="bob"), "cordoned by ann: RMA"),
        (Drain(nodes=("n1",), by="bob"), "drained by bob: RMA"),
        (Drain(nodes=("n1",), by="bob", why="fan"), "drained by bob: fan"),
    ]:
        world.send(command)
        assert node_detail(world.state, "n1").node.why == expected
