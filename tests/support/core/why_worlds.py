"""Generate small random clusters with quotas, running gangs and pending gangs for the `ffd why` tests.

Each cluster is built from a recipe, so a test can build an identical copy and apply a what-if change to it.
"""

from typing import Any, NamedTuple

from hypothesis import strategies as st
from msgspec.structs import replace

from ffd.core.commands import Cordon, SetPriority, SetQuota, SetTenant, Suspend, Uncordon
from ffd.core.model import Node, Quota
from ffd.core.reports import InventoryReported, Poke
from ffd.core.scheduler.pending_item import subject_of
from ffd.core.spec import Gang, Request, Resources, Task, Timeouts
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveWorkflow
from ffd.testing.builders import spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.testing.role_builders import with_roles
from ffd.views.explain.what_if import Changes, parse_changes

PROJECTS = ("own/x", "own/y", "secret", "secret/z")
LONG_MS = 3_600_000
NODES = tuple(
    Node(f"n{k}", gpu_type="H100" if k < 4 else "A100", gpu_count=4, cpu_millis=16_000, slot_count=8,
         labels={"rack": f"r{k // 2}"}, taints=("odd",) if k == 5 else (), mig={"1g.10gb": 2} if k % 2 == 0 else {})
    for k in range(6)
)  # fmt: skip
OTHER_ROLES = (  # (replicas, request)
    (1, Resources(cpu_millis=12_000)),
    (2, Resources(gpu_count=1)),
    (1, Resources(gpu_count=1, gpu_types=("A100",))),
    (2, Resources(gpu_count=1, gpu_millis=500)),
    (2, Resources(mig_profile="1g.10gb", mig_count=1)),
)


class Recipe(NamedTuple):
    """The inputs needed to build a cluster reproducibly."""

    nodes: tuple[Node, ...]
    quotas: tuple[tuple[str, int, int | None], ...]  # tenant, nominal and borrow_max of GPUs
    submits: tuple[tuple[str, int, Task], ...]  # project, priority, task
    cordoned: tuple[str, ...]
    disabled: tuple[str, ...]
    suspended: tuple[int, ...]

    def build(self) -> Cluster:
        """Build the cluster and run it until the scheduler is idle."""
        cluster = Cluster(self.nodes, lambda attempt, rank: Behaviour(run_ms=LONG_MS), is_checked=False)
        for tenant, nominal, borrow_max in self.quotas:
            borrow_millis = None if borrow_max is None else borrow_max * 1_000
            cluster.send(
                SetQuota(
                    tenant=tenant, changes={"gpus": {"nominal": nominal * 1_000, "borrow_max": borrow_millis}}, by="r"
                )
            )
        if self.cordoned:
            cluster.send(Cordon(nodes=self.cordoned, by="ops"))
        for number, (project, priority, gang_task) in enumerate(self.submits, start=1):
            name = ("own" if project.startswith("own") else "secret") + str(number)
            cluster.send(submit(spec(gang_task, name=name), project=project, priority=priority))
            cluster.run(50)
        for tenant in self.disabled:
            cluster.send(SetTenant(tenant=tenant, enabled=False))
        for workflow in self.suspended:
            cluster.send(Suspend(workflow=workflow, by="ann"))
        run_until_idle(cluster)
        return cluster


def run_until_idle(cluster: Cluster) -> None:
    """Advance time by two seconds and trigger one more scheduling cycle."""
    cluster.run(2_000)
    cluster.send(Poke())


@st.composite
def gang_tasks(draw: st.DrawFn, name: str) -> Task:
    replicas = draw(st.sampled_from((1, 1, 2, 3, 5)))
    gang = Gang(replicas=replicas)
    if replicas > 1:
        gang = draw(
            st.sampled_from(
                (gang, gang, Gang(replicas, topology="same-rack"), Gang(replicas, topology="same-node"),
                 Gang(replicas, topology="same-rack", topology_required=False),
                 Gang(replicas, min_replicas=replicas - 1, wait_ms=600_000))
            )
        )  # fmt: skip
    models = draw(st.sampled_from(((), (), ("H100",), ("A100",), ("A100", "H100"))))
    request = Resources(gpu_count=draw(st.sampled_from((1, 2, 2, 4))), gpu_types=models, cpu_millis=1_000)
    plain = task(
        name, gang=gang, resources=request, max_parallel=draw(st.sampled_from((0, 0, 0, 1))),
        timeouts=Timeouts(run_ms=draw(st.sampled_from((0, 0, LONG_MS, 2 * LONG_MS)))),
        **draw(st.sampled_from(({}, {}, {"foreach": (1, 2, 3)}))),
    )  # fmt: skip
    if draw(st.sampled_from((False, False, True))):
        return with_roles(plain, main=(min(replicas, 2), request), other=draw(st.sampled_from(OTHER_ROLES)))
    return plain


@st.composite
def recipes(draw: st.DrawFn) -> Recipe:
    quota = st.tuples(
        st.sampled_from(("", "own", "own/x", "secret")), st.sampled_from((2, 4, 8, 16)), st.sampled_from((None, 0, 4))
    )
    count = draw(st.integers(2, 7))
    submits = tuple(
        (
            draw(st.sampled_from(PROJECTS)), draw(st.sampled_from((500, 500, 700))),
            draw(gang_tasks(draw(st.sampled_from(("a", "b"))))),
        )
        for _ in range(count)
    )  # fmt: skip
    return Recipe(
        NODES[: draw(st.integers(1, 6))], tuple(draw(st.lists(quota, max_size=3, unique_by=lambda entry: entry[0]))),
        submits, draw(st.sampled_from(((), (), ("n0",)))), draw(st.sampled_from(((), (), ("own/y",)))),
        draw(st.sampled_from(((), (), (count,)))),
    )  # fmt: skip


def pending_items(cluster: Cluster) -> list[tuple[LiveWorkflow, str, int]]:
    """Return the first and last ready item of each task."""
    items = []
    for live in cluster.state.workflows.values():
        for name, entry in live.tasks.items():
            ready = [number for number, item in enumerate(entry.items) if item.state == "ready"]
            items += [(live, name, number) for number in dict.fromkeys((*ready[:1], *ready[-1:]))]
    return items


def apply_what_if(cluster: Cluster, workflow: int, name: str, number: int, texts: tuple[str, ...]) -> None:
    """Apply the changes of a what-if query to the cluster.

    Also end the waits of the gangs that have put off preempting, because a what-if query lets them decide again.
    """
    state = cluster.state
    for shape in state.ready_queue.shapes.values():
        shape.deferred_searches.clear()
    live = state.workflows[workflow]
    changes: Changes = parse_changes(state, subject_of(state, live, name, number), texts)
    inputs: list[Any] = []
    if changes.uncordon:
        inputs.append(Uncordon(nodes=changes.uncordon, by="ops"))
    if changes.nodes:
        inputs.append(InventoryReported((*state.nodes, *changes.nodes)))
    for level in live.tenant.chain():
        for resource, amount in changes.quotas.items():
            quota: Quota | None = level.row.quotas.get(resource)
            if quota is not None:
                new = {"nominal": quota.nominal + amount, "borrow_max": quota.borrow_max}
                inputs.append(SetQuota(tenant=level.path, changes={resource: new}, by="r"))
    if changes.priority is not None:
        inputs.append(SetPriority(workflow=workflow, priority=changes.priority, by="ann"))
    if changes.task is not live.dag.tasks[name]:
        _replace_task(cluster, live, changes)
    cluster.send(*inputs, Poke())


def _replace_task(cluster: Cluster, live: LiveWorkflow, changes: Changes) -> None:
    """Replace a task's definition. Its active attempts keep their requests, as they do when a restart replaces it."""
    state, old = cluster.state, live.dag.spec
    changed = live.tasks[changes.task.name]
    changed.row.was_updated = True
    for item in changed.items:
        if item.live is not None:
            item.live.request = Request(changed.vertex.spec.resources, changed.vertex.spec.gang)
    # Disable the ledger, which still has the old spec.
    cluster.ledger.record = lambda decision, now_ms: []  # type: ignore[method-assign]
    for lane in state.ready_queue.lanes.values():
        state.ready_queue.discard(live.row.id, lane)
    tasks = tuple(changes.task if entry.name == changes.task.name else entry for entry in old.tasks)
    live.dag = Dag(replace(old, tasks=tasks))
    live.critical_paths = []
    for name, entry in live.tasks.items():
        entry.vertex = live.dag.vertices[name]
        ready = [n for n, item in enumerate(entry.items) if item.state == "ready" and live.holds_slot(name, n)]
        if changes.is_small:
            state.ready_queue.small.update((live.row.id, live.dag.vertices[name].order, n) for n in ready)
        if ready:
            state._push(live, [(name, ready)])
    state.ready_queue.is_dirty = True
