"""Test how the core uses the pools of a batch system, whose nodes have a time limit."""

import pytest
from msgspec.structs import replace

from ffd.cli.authoring.fit_check import verdict
from ffd.core.commands import Accepted, Cordon
from ffd.core.model import BatchPool, Node
from ffd.core.reports import BatchPoolsReported, InventoryReported
from ffd.core.scheduler.demand import demand
from ffd.core.spec import Checkpoint, Gang, Resources, Timeouts
from ffd.errors import Refusal
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Cluster
from ffd.views.why import explain

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
GPU_NODE = Node("", "H100", 8, cpu_millis=32_000, slot_count=32)
POOLS = (
    BatchPool("short", replace(GPU_NODE, name="short/gpu"), 2, 2 * HOUR_MS),
    BatchPool("short", Node("short/cpu", cpu_millis=8_000, slot_count=8), 2, 2 * HOUR_MS),
    BatchPool("long", replace(GPU_NODE, name="long/gpu"), 4, 24 * HOUR_MS),
)


def cluster(*nodes, note=""):
    world = Cluster(())
    world.send(BatchPoolsReported(POOLS, note), InventoryReported(nodes))
    return world


def hours(count):
    return Timeouts(run_ms=count * HOUR_MS)


@pytest.mark.parametrize(
    ("fields", "kind", "replicas", "needed_ms"),
    [
        ({}, "short/cpu", 1, 99 * MINUTE_MS),
        ({"resources": Resources(cpu_millis=16_000)}, "short/gpu", 1, 99 * MINUTE_MS),
        ({"resources": gpus(8), "gang": Gang(2)}, "short/gpu", 2, 99 * MINUTE_MS),
        ({"resources": gpus(8), "gang": Gang(3)}, "long/gpu", 3, 1_287 * MINUTE_MS),
        ({"resources": gpus(8), "gang": Gang(9, min_replicas=2)}, "long/gpu", 4, 1_287 * MINUTE_MS),
        ({"timeouts": hours(1)}, "short/cpu", 1, HOUR_MS),
        ({"timeouts": hours(3)}, "long/gpu", 1, 3 * HOUR_MS),
        ({"timeouts": hours(24)}, "long/gpu", 1, 24 * HOUR_MS - 10 * MINUTE_MS),
        ({"timeouts": hours(500), "checkpoint": Checkpoint()}, "short/cpu", 1, 10 * MINUTE_MS + 30_000),
    ],
)
def test_a_task_asks_the_first_pool_that_is_large_and_long_enough(fields, kind, replicas, needed_ms):
    world = cluster()
    world.send(submit(spec(task("a", **fields))))
    assert [(each.node_kind, each.gang.replicas, each.needed_ms) for each in demand(world.state)] == [
        (kind, replicas, needed_ms)
    ]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"timeouts": hours(25)}, "it has no `checkpoint` and its timeout.run is 1d1h"),
        ({"resources": gpus(8), "gang": Gang(5)}, "long: it needs 5 nodes, but the limit is 4"),
        ({"resources": gpus(1, "A100")}, "short, long: a node with 8 GPUs and 32 CPUs has H100"),
        ({"resources": gpus(8), "gang": Gang(2, topology="same-rack")}, "no label for the topology same-rack"),
        ({"resources": gpus(8), "gang": Gang(2, topology="same-node")}, "do not fit on one node"),
    ],
)
def test_a_task_that_fits_no_allocation_is_refused_unless_it_can_be_skipped(fields, reason):
    (refusal,) = cluster().send(submit(spec(task("a", **fields))))
    assert isinstance(refusal, Refusal) and reason in refusal.message, refusal
    (answer,) = cluster().send(submit(spec(task("a", when="false", **fields))))
    assert isinstance(answer, Accepted)


@pytest.mark.parametrize(
    ("checkpoint", "left_ms", "starts"),
    [(None, HOUR_MS, False), (None, 4 * HOUR_MS, True), (Checkpoint(), HOUR_MS, True), (Checkpoint(), 600_000, False)],
)
def test_a_task_with_checkpoints_needs_only_a_slice_of_time(checkpoint, left_ms, starts):
    world = cluster()
    world.send(InventoryReported((replace(GPU_NODE, name="n0.job", ends_at_ms=world.now_ms + left_ms),)))
    world.send(submit(spec(task("a", resources=gpus(8), timeouts=hours(3), checkpoint=checkpoint))))
    assert (world.state.allocation_count, len(demand(world.state))) == ((1, 0) if starts else (0, 1))


@pytest.mark.parametrize(
    ("fields", "left_minutes", "starts"),
    [
        ({"resources": gpus(8)}, 110, True),
        ({"resources": gpus(8)}, 90, False),
        ({"resources": gpus(1), "gang": Gang(8)}, 110, True),
        ({"resources": gpus(1)}, 110, False),
        ({"timeouts": hours(1)}, 110, False),
        ({"timeouts": Timeouts(run_ms=MINUTE_MS)}, 110, True),
    ],
)
def test_a_task_reuses_a_job_only_if_it_is_about_as_good_as_its_own(fields, left_minutes, starts):
    world = cluster()
    node = replace(GPU_NODE, name="n0.job", ends_at_ms=world.now_ms + left_minutes * MINUTE_MS)
    world.send(InventoryReported((node,)), submit(spec(task("a", **fields))))
    assert (world.state.allocation_count, len(demand(world.state))) == ((1, 0) if starts else (0, 1))


def test_why_passes_on_the_runtimes_note():
    world = cluster(note="job 7 is pending")
    world.send(submit(spec(task("a"))))
    assert explain(world.state, 1, "a", -1, 0).headline == "needs nodes from the batch system; job 7 is pending"


@pytest.mark.parametrize(
    ("timeouts", "when"),
    [
        (hours(1), "It should start in 1h, or sooner in a new allocation."),
        (Timeouts(), "No start estimate: it waits for an allocation with enough room."),
    ],
)
def test_why_counts_on_a_new_allocation_instead_of_advising_more_nodes(timeouts, when):
    world = cluster(replace(GPU_NODE, name="n0.job"))
    for name in "ab":
        world.send(submit(spec(task(name, resources=gpus(8), timeouts=timeouts))))
    answer = explain(world.state, 2, "b", -1, world.now_ms).answer
    assert answer.when == when
    assert not any("add nodes" in action for action in answer.actions)


def test_the_demand_names_closed_nodes_after_their_job_has_ended():
    world = cluster(replace(GPU_NODE, name="n0.job"))
    world.send(Cordon(nodes=("n0.job",)), InventoryReported(()), submit(spec(task("a"))))
    assert demand(world.state)[0].closed_nodes == ("n0.job",)


@pytest.mark.parametrize(("runtime", "reason"), [("slurm", "requests nodes from Slurm"), ("kubernetes", "no nodes")])
def test_explain_does_not_rule_a_task_out_because_there_are_no_nodes_yet(runtime, reason):
    text = verdict(spec(task("a")), [], runtime)
    assert text.startswith("unknown: ") and reason in text
