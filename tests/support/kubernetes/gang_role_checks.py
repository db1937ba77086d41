"""Checks of gangs with unequal pods, which run against the fake and the real version of each gang backend.

The cluster has four nodes with 8 GPUs each. With Kueue or Volcano, the queue allows 16 GPUs.
"""

from typing import Any

import pytest
from msgspec.structs import replace

from ffd.core.effects import Launch, RoleLaunch, Staging
from ffd.core.model import Place
from ffd.core.reports import LaunchFailed
from ffd.core.spec import Resources
from ffd.plugins.runtime.kubernetes.client.objects import quantity
from ffd.plugins.runtime.kubernetes.gangs.gang_volcano import ROOT as VOLCANO
from ffd.plugins.runtime.kubernetes.settings import PodTemplate
from ffd.testing.conformance.runtime import Watched, attempt_of, opened
from support.kubernetes.kubernetes_world import TEAM, A, KubernetesWorld, with_settings
from support.kubernetes.kueue_checks import PODS, WORKLOADS, names
from support.waiting import eventually_async

CREDENTIALS = {"FFD_ADDRESS": "grpcs://127.0.0.1:1", "FFD_TOKEN": "t"}
VOLCANO_GROUPS = f"{VOLCANO}/namespaces/ffd/podgroups"


def gang_of(*roles: tuple[str, list[int], dict[str, Any]]) -> Launch:
    """Build a launch request from each gang role's name, nodes and other fields. Roles with ports are services."""
    places, built = [], []
    for name, nodes, fields in roles:
        is_service = "ports" in fields
        is_lead = not is_service and all(role.is_service for role in built)
        fields = {"argv": (name,), "staging": Staging(), **fields}
        built.append(RoleLaunch(name, len(places), len(nodes), is_service, is_lead, **fields))
        places += [Place(f"node-{number:04d}") for number in nodes]
    return Launch(A, "test.7", TEAM, tuple(places), argv=("unused",), roles=tuple(built))


def reinforcement_learning(server_gpus: int = 2) -> Launch:
    """Return a gang whose first rank is a service that requests nothing, and whose servers are on two nodes."""
    return gang_of(
        ("reward", [2], {"ports": ("http",), "image": "reward"}),
        ("trainer", [0], {"resources": Resources(gpu_count=8, cpu_millis=1_500), "image": "trainer"}),
        ("rollout", [1, 1, 2], {"ports": ("http",), "resources": Resources(gpu_count=server_gpus), "image": "server"}),
    )


async def launch(watched: Watched, launch: Launch) -> None:
    await watched.runtime.launch(launch, lambda: dict(CREDENTIALS))


async def failures_of(watched: Watched, gang: Launch) -> set[str]:
    """Launch a gang that can never start, and return the messages of its replicas."""

    def failed() -> list[LaunchFailed]:
        return [report for report in watched.reports if isinstance(report, LaunchFailed) and report.kind == "error"]

    await launch(watched, gang)
    await watched.until(lambda _: len(failed()) == len(gang.places))
    await watched.runtime.forget([A])
    return {report.message for report in failed()}


async def unequal_pods_start_together_and_leave_nothing(world: KubernetesWorld) -> None:
    gang, backend = reinforcement_learning(), world.settings_table.gang_backend
    group = world.name(A).removesuffix("-0")
    async with opened(world) as watched:
        await launch(watched, gang)
        await watched.started(A, 5)
        for rank, image in enumerate(["reward", "trainer", "server", "server", "server"]):
            spec = (await world.nodes.call("GET", f"{PODS}/{world.name(A, rank)}"))["spec"]
            assert (spec["nodeName"], spec["containers"][0]["image"]) == (gang.places[rank].node, image)
        if backend == "kueue":
            pod_sets = (await world.nodes.call("GET", f"{WORKLOADS}/{group}"))["spec"]["podSets"]
            assert sorted(pod_set["count"] for pod_set in pod_sets) == [1, 1, 3]
        if backend == "volcano":
            spec = (await world.nodes.call("GET", f"{VOLCANO_GROUPS}/{group}"))["spec"]
            amounts = {name: quantity(str(amount)) for name, amount in spec["minResources"].items()}
            settings = world.settings_table  # The trainer's CPUs include those of its sidecar.
            assert float(amounts.pop("cpu")) == pytest.approx(1.5 + 4 * settings.sidecar_cpus_count)
            assert amounts.pop("memory", 0) == 5 * settings.sidecar_memory_bytes
            assert (spec["minMember"], amounts) == (5, {"nvidia.com/gpu": 14})
        await world.nodes.finish(world.name(A, 1))
        await watched.exits(A)
        await watched.runtime.stop(A, 5, 1_000, "leader-done")
        ends = {each.rank: (each.exit_code, each.signal, each.kind) for each in await watched.exits(A, 6)}
        assert ends == {**dict.fromkeys((0, 2, 3, 4), (-1, 15, "")), 1: (0, 0, "")}
        await watched.runtime.forget([A])

        async def is_gone() -> bool:
            paths = [PODS, *{"kueue": [WORKLOADS], "volcano": [VOLCANO_GROUPS]}.get(backend, [])]
            return not [name for path in paths for name in await names(world, path) if name.startswith(group)]

        await eventually_async(is_gone)


async def roles_wait_for_the_queue_together(world: KubernetesWorld) -> None:
    """Check that no pod starts, not even one that requests nothing, although each role alone would fit."""
    first = replace(gang_of(("other", [3], {"resources": Resources(gpu_count=8)})), attempt=attempt_of("first"))
    async with opened(world) as watched:
        await launch(watched, first)
        await watched.started(first.attempt)
        await launch(watched, reinforcement_learning())

        async def is_waiting() -> bool:
            return "waiting for quota" in watched.runtime.obstacles(7).get(A, "")  # type: ignore[attr-defined]

        await eventually_async(is_waiting)
        assert list(world.nodes.started) == [world.name(first.attempt)]
        await world.nodes.finish(world.name(first.attempt))
        await watched.started(A, 5)


async def roles_that_exceed_the_queue_together_fail(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        (message,) = await failures_of(watched, reinforcement_learning(server_gpus=3))
    amounts = ("17", "8 + 9", "9 + 8")
    assert message.endswith(tuple(f" {each} nvidia.com/gpu, but the queue allows at most 16" for each in amounts))
    assert not world.nodes.started


async def kueue_admits_eight_pod_sets_but_not_nine(world: KubernetesWorld) -> None:
    """The ninth pod set comes from a role whose nodes have different GPU models."""
    await world.nodes.add(1, first=4, **{"nvidia.com/gpu.product": "NVIDIA-A100-SXM4-80GB"})
    sizes = range(201, 208)  # more than the sidecar's share, which comes out of each request
    roles = [(f"role_{size}", [0], {"resources": Resources(cpu_millis=size)}) for size in sizes]
    async with opened(world) as watched:
        (message,) = await failures_of(watched, gang_of(*roles, ("last", [1, 4], {})))
        assert message.startswith("Kueue admits at most 8 kinds of pods together, but the gang has 9 ")
        await launch(watched, replace(gang_of(*roles, ("last", [1, 2], {})), attempt=attempt_of("b")))
        await watched.started(attempt_of("b"), 9)


async def kueue_groups_pods_that_reserve_different_host_ports(world: KubernetesWorld) -> None:
    """The namespace must allow host networking."""
    with_settings(world, templates={"host": PodTemplate(host_network=True)})
    async with opened(world) as watched:
        await launch(watched, replace(reinforcement_learning(), template="host"))
        await watched.started(A, 5)
        pods = [await world.nodes.call("GET", f"{PODS}/{world.name(A, rank)}") for rank in range(5)]
        assert len({pod["spec"]["containers"][0]["ports"][0]["hostPort"] for pod in pods}) == 5
        workload = await world.nodes.call("GET", f"{WORKLOADS}/{world.name(A).removesuffix('-0')}")
        assert sorted(pod_set["count"] for pod_set in workload["spec"]["podSets"]) == [1, 1, 3]


QUEUE_CHECKS = (
    unequal_pods_start_together_and_leave_nothing,
    roles_wait_for_the_queue_together,
    roles_that_exceed_the_queue_together_fail,
)
KUEUE_CHECKS = (*QUEUE_CHECKS, kueue_admits_eight_pod_sets_but_not_nine)
