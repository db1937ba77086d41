"""Tests for the pending demand that is reported to runtimes that can add nodes."""

from ffd.core.commands import SetQuota, Suspend
from ffd.core.effects import Waiting
from ffd.core.scheduler.demand import demand
from ffd.core.spec import Gang, Timeouts
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Cluster


def test_demand_lists_pending_gangs_in_queue_order() -> None:
    world = Cluster(nodes(1, gpu_count=8, gpu_type="H100"))
    assert demand(world.state) == ()
    world.send(submit(spec(task("a", resources=gpus(8)))))
    assert demand(world.state) == (), "a running task is not pending demand"
    world.send(submit(spec(task("many", foreach=(1, 2, 3), resources=gpus(4))), priority=100))
    world.send(submit(spec(task("urgent", replicas=2, resources=gpus(8), timeouts=Timeouts(run_ms=60_000)))))
    version = world.state.capacity.version, dict(world.state.tenancy.root.usage)
    assert demand(world.state) == (
        Waiting(gpus(8), Gang(replicas=2), 1, 60_000),
        Waiting(gpus(4), Gang(), 3),
    )
    assert version == (world.state.capacity.version, dict(world.state.tenancy.root.usage)), "the query is read-only"
    world.send(Suspend(workflow=3))
    assert [waiting.gang_count for waiting in demand(world.state)] == [3]


def test_demand_excludes_gangs_blocked_by_quota() -> None:
    world = Cluster(nodes(1, gpu_count=4, gpu_type="H100"))
    world.send(SetQuota(tenant="lab", changes={"gpus": {"nominal": 12_000, "borrow_max": 0}}))
    world.send(submit(spec(task("a", foreach=tuple(range(9)), resources=gpus(4))), project="lab"))
    assert demand(world.state) == (Waiting(gpus(4), Gang(), 2),), "the quota allows three gangs and one is running"
