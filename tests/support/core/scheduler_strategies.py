"""Hypothesis strategies for small clusters, tenants and gangs that cover the scheduler's distinct cases."""

from hashlib import blake2b
from typing import Any

from hypothesis import strategies as st
from msgspec.structs import replace

from ffd.core.commands import SetQuota, SetTenant
from ffd.core.model import AttemptId, Node
from ffd.core.policy import Policy
from ffd.core.spec import Checkpoint, Gang, Need, Resources, Retry, Spec, Task, Timeouts
from ffd.testing.builders import spec
from ffd.testing.cluster import Behaviour
from ffd.testing.role_builders import with_roles

PROJECTS = ("a/x", "a/y", "b", "b/z")
TENANTS = ("a", "a/x", "a/y", "b", "b/z")
NODES = tuple(
    Node(
        f"n{number}", gpu_type="MI300X" if number < 2 else "H100", gpu_count=4, cpu_millis=8_000, slot_count=6,
        labels={"rack": "red" if number % 2 else "blue"}, mig={"1g.10gb": 2} if number == 3 else {},
    )
    for number in range(4)
)  # fmt: skip

RESOURCES = (
    Resources(cpu_millis=2_000),
    Resources(gpu_count=1),
    Resources(gpu_count=1),
    Resources(gpu_count=2),
    Resources(gpu_count=4, cpu_millis=1_000),
    Resources(gpu_count=1, gpu_millis=500),
    Resources(gpu_count=1, gpu_types=("H100",)),
    Resources(gpu_count=2, gpu_types=("H100", "MI300X")),
)
GANGS = (
    Gang(),
    Gang(),
    Gang(replicas=2),
    Gang(replicas=4),
    Gang(replicas=3, topology="same-rack"),
    Gang(replicas=3, topology="same-rack", topology_required=False),
    Gang(replicas=2, topology="same-node"),
    Gang(replicas=2, topology="compact"),
    Gang(replicas=4, min_replicas=1, wait_ms=2_000),
)
SLICE = Resources(mig_profile="1g.10gb", mig_count=1)
# The gang roles of tasks that fit on the empty cluster, with the topologies that they allow.
ROLES = (
    ({"a": (2, RESOURCES[4]), "b": (3, RESOURCES[1]), "c": (1, RESOURCES[0])}, ("any", "compact")),
    ({"a": (2, RESOURCES[0]), "b": (2, RESOURCES[6]), "c": (1, RESOURCES[3])}, ("any", "same-rack", "same-node")),
    ({"a": (2, SLICE), "b": (1, Resources(gpu_count=3, gpu_types=("MI300X",)))}, ("any", "same-rack")),
    ({"a": (3, RESOURCES[5]), "b": (1, RESOURCES[7])}, ("any", "same-node", "compact")),
    ({"a": (1, RESOURCES[3]), "b": (2, RESOURCES[3])}, ("any", "same-rack")),
)
TIMEOUTS = (Timeouts(), Timeouts(), Timeouts(run_ms=4_000), Timeouts(run_ms=25_000), Timeouts(queue_ms=30_000))
CHECKPOINTS = (None, None, Checkpoint(grace_ms=500), Checkpoint(grace_ms=5_000))


def fits_empty(task: Task) -> bool:
    """Return whether the full gang fits on the empty cluster.

    Each rack has one node per GPU model. A gang that requests specific models cannot mix them.
    """
    gang, gpus = task.gang, task.resources.gpu_count
    in_rack = gang.topology == "same-rack" and gang.topology_required
    nodes = 1 if gang.topology == "same-node" else 2 if in_rack else 4
    if task.resources.gpu_types:
        nodes = max(1, nodes // 2)
    return gang.replicas <= nodes * (4 // gpus if gpus else 4)


@st.composite
def gang_tasks(draw: st.DrawFn, name: str, parent: str = "") -> Task:
    """Generate a gang or a small fan-out, perhaps with gang roles, that depends on `parent` or shares its rack."""
    gang = draw(st.sampled_from(GANGS))
    if parent and draw(st.booleans()):
        gang, parent = Gang(topology="same-rack", topology_with=(parent,)), ""
    task = Task(
        name, "run", script="work", needs=(Need(parent),) if parent else (), gang=gang,
        resources=draw(st.sampled_from(RESOURCES)), timeouts=draw(st.sampled_from(TIMEOUTS)),
        checkpoint=draw(st.sampled_from(CHECKPOINTS)), foreach=draw(st.sampled_from((None, None, (1, 2, 3)))),
        retry=Retry(max_count=draw(st.sampled_from((0, 2)))),
    )  # fmt: skip
    if not gang.topology_with and draw(st.integers(0, 3)) == 0:
        roles, topologies = draw(st.sampled_from(ROLES))
        return with_roles(replace(task, gang=Gang(topology=draw(st.sampled_from(topologies)))), **roles)
    return task if fits_empty(task) else Task(name, "run", script="work", needs=task.needs, resources=RESOURCES[1])


@st.composite
def gang_specs(draw: st.DrawFn) -> Spec:
    """Generate a workflow with one or two tasks. Names repeat so that the scheduler learns durations."""
    tasks = [draw(gang_tasks("t"))]
    if draw(st.booleans()):
        tasks.append(draw(gang_tasks("u", "t")))
    return spec(*tasks, name=draw(st.sampled_from(("one", "two"))), fail_fast=False)


@st.composite
def quotas(draw: st.DrawFn, most_gpus: int = 16) -> SetQuota:
    """Generate a command that sets or removes a quota for GPUs, one GPU model or pods."""
    tenant = draw(st.sampled_from(TENANTS))
    resource, unit = draw(st.sampled_from((("gpus", 1_000), ("gpus", 1_000), ("gpus/H100", 1_000), ("pods", 1))))
    if draw(st.integers(0, 4)) == 0:
        return SetQuota(tenant=tenant, changes={resource: None})
    nominal = draw(st.sampled_from((0, 1, 2, 4, 8, most_gpus))) * unit
    borrow = draw(st.sampled_from((None, None, 0, 2 * unit, 8 * unit)))
    lend = draw(st.sampled_from((None, None, 0, nominal // 2)))
    return SetQuota(tenant=tenant, changes={resource: {"nominal": nominal, "borrow_max": borrow, "lend_max": lend}})


@st.composite
def tenants(draw: st.DrawFn) -> SetTenant:
    """Generate a command that reweights, enables, disables or moves a tenant. Some moves are rejected as cycles."""
    tenant = draw(st.sampled_from(TENANTS))
    fields: dict[str, Any] = draw(
        st.sampled_from(
            (
                {"weight_millis": 500}, {"weight_millis": 3_000}, {"enabled": False}, {"enabled": True},
                {"enabled": True}, {"parent": "a"}, {"parent": "b"}, {"parent": ""},
            )
        )
    )  # fmt: skip
    return SetTenant(tenant=tenant, **fields)


def policies() -> st.SearchStrategy[Policy]:
    return st.builds(
        Policy,
        preempt=st.sampled_from(("all", "all", "all", "reclaim", "off")),
        patience_ms=st.sampled_from((0, 0, 3_000, 600_000)),
        reservations_count=st.sampled_from((1, 4, 4)),
        overtakes_count=st.sampled_from((0, 2, 16)),
        aging_admissions_count=st.sampled_from((1, 5, 100)),
        usage_half_life_ms=st.sampled_from((0, 0, 10_000)),
        quarantine_failures_count=st.just(100),
        recovery_ms=st.sampled_from((0, 8_000, 600_000, 600_000)),
        recovery_preemption=st.sampled_from(("off", "quota", "all")),
    )


def behave(attempt: AttemptId, rank: int) -> Behaviour:
    """Derive a replica's behavior from its attempt ID, so that the replicas of a gang behave similarly."""
    digest = blake2b(attempt.label().encode(), digest_size=3).digest()
    return Behaviour(
        start_ms=(0, 100)[digest[0] % 2],
        run_ms=(600, 2_500, 2_500, 20_000)[digest[1] % 4] + rank,
        exit_code=0 if digest[0] % 8 else 1,
        checkpoint={"step": attempt.attempt} if digest[2] % 2 else None,
        stop_ms=(50, 1_000, 60_000)[digest[2] % 3],
    )
