"""Check which gang a fully covered gang reclaims from when the running gangs differ in cover."""

import pytest

from ffd.core.commands import SetQuota
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

HOUR_MS = 3_600_000


@pytest.mark.parametrize(("gpu_count", "expected"), [(4, {"guest"}), (8, {"guest", "vision"})])
def test_partially_covered_gang_is_stopped_only_if_necessary(gpu_count: int, expected: set[str]) -> None:
    world = Cluster(nodes(1, gpu_count=8, cpu_millis=64_000), lambda attempt, rank: Behaviour(run_ms=10 * HOUR_MS))
    for tenant, resource, nominal in (("vision", "gpus", 4), ("vision", "cpus", 1), ("owner", "gpus", gpu_count)):
        world.send(SetQuota(tenant=tenant, changes={resource: {"nominal": nominal * 1_000}}))
    # The gang of `vision` borrows CPUs. It is younger than that of `guest`, so it would lose less work.
    for project, count in (("guest", 4), ("vision", 4), ("owner", gpu_count)):
        world.send(submit(spec(task("t", resources=gpus(count, cpu_millis=2_000))), project=project))
        world.run(HOUR_MS)
    state = world.state
    preempted = {state.workflows[workflow].row.project for workflow, _, _ in state.ready_queue.preempted_for}
    assert preempted == expected
