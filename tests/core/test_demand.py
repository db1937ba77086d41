"""What waits for room, as a runtime is told that could get more nodes."""

from __future__ import annotations

from ffd.core.commands import SetQuota, Suspend
from ffd.core.effects import Waiting
from ffd.core.scheduler.demand import demand
from ffd.core.spec import Gang, Timeouts
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Cluster


def test_what_waits_for_room_is_told_in_order() -> None:
    world = Cluster(nodes(1, gpu_count=8, gpu_type="H100"))
    assert demand(world.state) == ()
    world.send(submit(spec(task("a", resources=gpus(8)))))
    assert demand(world.state) == (), "it runs"
    world.send(submit(spec(task("many", foreach=(1, 2, 3), resources=gpus(4))), priority=100))
    world.send(submit(spec(task("urgent", replicas=2, resources=gpus(8), timeouts=Timeouts(run_ms=60_000)))))
    version = world.state.capacity.version, dict(world.state.tenancy.root.usage)
    assert demand(world.state) == (
        Waiting(gpus(8), Gang(replicas=2), 1, 60_000),
        Waiting(gpus(4), Gang(), 3),
    )
    assert version == (world.state.capacity.version, dict(world.state.tenancy.root.usage)), "to ask changes nothing"
    world.send(Suspend(workflow=3))
    assert [waiting.gang_count for waiting in demand(world.state)] == [3]


def test_what_its_quota_keeps_waiting_needs_no_nodes() -> None:
    world = Cluster(nodes(1, gpu_count=4, gpu_type="H100"))
    world.send(SetQuota(tenant="lab", changes={"gpus": {"nominal": 12_000, "borrow_max": 0}}))
    world.send(submit(spec(task("a", foreach=tuple(range(9)), resources=gpus(4))), project="lab"))
    assert demand(world.state) == (Waiting(gpus(4), Gang(), 2),), "one runs, and the quota is for three"
