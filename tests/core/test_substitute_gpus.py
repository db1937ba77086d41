"""Test which tasks may get another GPU model from a batch system, and how they return to the usual one."""

import pytest
from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.cluster.substitute_gpus import SUBSTITUTE_LABEL
from ffd.core.commands import SetQuota
from ffd.core.model import AttemptId, BatchPool, Node
from ffd.core.reports import BatchPoolsReported, InventoryReported, ReplicaExited
from ffd.core.scheduler.demand import demand
from ffd.core.spec import Gang, Resources, Timeouts
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Cluster

DAY_MS = 86_400_000
USUAL = Node("usual", "H100", 8, gpu_memory_bytes=80 << 30, cpu_millis=32_000, slot_count=32)
OTHER = replace(USUAL, name="other", gpu_type="A100")
SUBSTITUTE = replace(OTHER, labels={SUBSTITUTE_LABEL: "H100"})
POOLS = BatchPoolsReported((BatchPool("main", USUAL, 3, DAY_MS), BatchPool("main", OTHER, 1, DAY_MS)))
OUT_OF_MEMORY = "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.50 GiB."


def lend(world, *nodes):
    world.send(POOLS, InventoryReported(tuple(replace(node, ends_at_ms=world.now_ms + DAY_MS) for node in nodes)))


def started(tasks, *nodes):
    world = Cluster(())
    lend(world, *nodes)
    world.send(submit(spec(*tasks)))
    return world


def fail(world, number, tail):
    world.send(ReplicaExited(AttemptId(1, "a", 0, number), 0, 1, tail=tail))
    world.run(1)


def accepting(world):
    return [(each.gang_count, each.accepts_substitutes) for each in demand(world.state)]


@pytest.mark.parametrize(
    ("resources", "gang", "accepts"),
    [
        (gpus(1), Gang(), True),
        (gpus(4), Gang(2), True),
        (gpus(8), Gang(2), False),
        (gpus(1), Gang(4, min_replicas=2), False),
        (gpus(1, "H100"), Gang(), False),
        (Resources(gpu_count=1, gpu_memory_bytes=1 << 30), Gang(), False),
        (Resources(), Gang(), False),
    ],
)
def test_only_a_one_node_task_without_a_model_or_gpu_memory_accepts_substitutes(resources, gang, accepts):
    assert accepting(started([task("a", resources=resources, gang=gang)])) == [(1, accepts)]


@pytest.mark.parametrize(("resource", "accepts"), [("gpus", True), ("gpus/A100", False)])
def test_a_quota_for_a_model_rules_out_substitutes(resource, accepts):
    world = started([task("a", resources=gpus(1))])
    world.send(SetQuota(tenant="default", changes={resource: {"nominal": 8_000}}))
    assert accepting(world) == [(1, accepts)]


def test_a_multi_node_gang_stays_off_the_substitutes_of_other_tasks():
    world = started([task("a", resources=gpus(8), gang=Gang(2))], SUBSTITUTE, replace(SUBSTITUTE, name="second"))
    assert world.state.allocation_count == 0


@pytest.mark.parametrize("node", [SUBSTITUTE, replace(SUBSTITUTE, gpu_type="H100"), OTHER])
@pytest.mark.parametrize("tail", [OUT_OF_MEMORY, "CUDA error: no kernel image is available", ""])
def test_a_task_that_fails_on_another_model_returns_to_its_usual_one_once(node, tail):
    world = started([task("a", resources=gpus(8))], node)
    fail(world, 1, tail)
    assert world.ledger.compare(world.state) == [], "the stored rows differ"
    assert world.state.workflows[1].tasks["a"].items[0].user_failures == 0
    assert accepting(world) == [(1, False)]
    lend(world, node, USUAL)
    fail(world, 2, OUT_OF_MEMORY)
    assert [(each.state, each.cause.node) for each in world.of(ev.ItemEnded)] == [("failed", "usual")]


def test_no_substitute_is_requested_for_a_task_that_waits_behind_a_returned_one():
    world = started([task("a", resources=gpus(8))], SUBSTITUTE)
    fail(world, 1, OUT_OF_MEMORY)
    world.send(submit(spec(task("b", resources=gpus(8)))))
    assert accepting(world) == [(2, False)]


def test_a_task_that_is_too_slow_on_a_substitute_returns():
    world = started([task("a", resources=gpus(8), timeouts=Timeouts(run_ms=50))], replace(SUBSTITUTE, gpu_type="H100"))
    world.run(60_000)
    assert [each.cause.kind for each in world.of(ev.AttemptEnded)] == ["timeout"]
    assert accepting(world) == [(1, False)]


def test_a_lost_substitute_says_nothing_about_its_model():
    world = started([task("a", resources=gpus(8))], SUBSTITUTE)
    world.send(ReplicaExited(AttemptId(1, "a", 0, 1), 0, kind="node-lost"))
    assert [each.needs_usual_model for each in world.of(ev.ItemBackedOff)] == [False]


@pytest.mark.parametrize(
    ("resources", "gang", "nodes"),
    [
        (gpus(8), Gang(), [USUAL]),
        (gpus(8, "A100"), Gang(), [SUBSTITUTE]),
        (gpus(8), Gang(2), [OTHER, replace(OTHER, name="second")]),
    ],
)
def test_a_failure_is_not_free_if_ffd_has_substituted_no_model(resources, gang, nodes):
    world = started([task("a", resources=resources, gang=gang)], *nodes)
    fail(world, 1, OUT_OF_MEMORY)
    world.run(60_000)
    assert world.states()["a"] == "failed"
