"""Test that a pod's log is complete when its exit is reported. `test_sidecar_pods.py` tests the batches."""

from pathlib import Path

import pytest
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import A, KubernetesWorld, final_report, in_cluster
from support.kubernetes.pod_logs import log_of

from ffd.core.reports import ReplicaExited
from ffd.plugins.runtime.kubernetes.streams.container_log import GAP
from ffd.testing.conformance.runtime import Wish, launched_waiting, opened

pytestmark = [pytest.mark.slow, pytest.mark.process]


@in_cluster
async def test_the_exit_report_has_the_error_above_the_output_of_torchrun(world: KubernetesWorld) -> None:
    log = (Path(__file__).parents[2] / "conformance/launcher_logs/torchrun-8.txt").read_text()
    async with opened(world) as watched:
        report = await final_report(watched, world, Life(1, log=tuple(log.splitlines())))
        assert isinstance(report, ReplicaExited) and "uncorrectable ECC error" in report.tail


@in_cluster
async def test_the_report_of_a_success_has_an_uncaught_exception(world: KubernetesWorld) -> None:
    log = ("Traceback (most recent call last):", '  File "train.py", line 1, in <module>', "KeyError: 'lr'", "done")
    async with opened(world) as watched:
        report = await final_report(watched, world, Life(0, log=log))
        assert isinstance(report, ReplicaExited) and report.uncaught == ("train.py", "KeyError: 'lr'")


@in_cluster
async def test_log_is_complete_when_exit_is_reported(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        report = await final_report(watched, world, Life(3, log=tuple(f"line {number}" for number in range(100))))
        assert isinstance(report, ReplicaExited) and report.tail.endswith("line 98\nline 99")
        assert report.masks_secrets
        assert await log_of(world) == b"".join(b"line %d\n" % number for number in range(100))


@in_cluster
async def test_termination_message_supplies_last_lines_of_lost_log(world: KubernetesWorld) -> None:
    """The pod fails and its log is deleted while no daemon is running. The pod status still has the last lines."""
    async with opened(world) as watched:
        launch = world.order(A, Wish(waits=True))
        world.lives[A] = Life(1, waits=True, output="ValueError: no\n")
        await watched.launch(launch)
        await watched.started(A)
        (found,) = await watched.runtime.list()
    await world.finish(found)
    world.nodes.lose_log(world.name(A))
    async with opened(world) as watched:
        (exited,) = await watched.exits(A)
        assert exited.exit_code == 1 and exited.tail.endswith("ValueError: no")
    assert await log_of(world) == GAP + b"ValueError: no\n"


@in_cluster
async def test_complete_log_is_not_fetched_again(world: KubernetesWorld) -> None:
    """The first daemon exits before it can clean up the replica."""
    async with opened(world) as watched:
        await final_report(watched, world, Life(1, log=("all",)))
    world.nodes.lose_log(world.name(A))
    async with opened(world) as watched:
        await watched.exits(A)
    assert await log_of(world) == b"all\n"


@pytest.mark.safety
@in_cluster
async def test_a_pod_tells_a_standby_of_0_12_that_it_masks_secrets(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
    (pod,) = world.api.pods()
    assert "ffd/masked" in pod["metadata"]["annotations"]
