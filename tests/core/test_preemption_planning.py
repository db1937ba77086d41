"""Test the choice of preemption victims, and that no preemption is futile or repeated (invariant L7).

In these tests, `lent` is a tenant that borrows capacity. `due` is the tenant or task that is entitled to preempt.
"""

from typing import Any

import pytest
from support.core.preemption_timeline import quota, timeline

from ffd.core import events as ev
from ffd.core.commands import Cordon, SetPriority, SetQuota, SetTenant, Suspend, Uncordon
from ffd.core.model import Node
from ffd.core.policy import Policy
from ffd.core.reports import Poke
from ffd.core.spec import Gang, Resources
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster


@pytest.mark.parametrize("stop_ms", [200, 10_000, 60_000])
@pytest.mark.parametrize(
    "fields", [{"resources": gpus(2)}, {"resources": gpus(1), "replicas": 2}], ids=["same-shape", "other-shape"]
)
def test_reclaimed_capacity_goes_to_preemptor(stop_ms: int, fields: Any) -> None:
    """The victim must not regain its capacity, although its lower share puts it first in the queue (L7).

    This holds regardless of the victim's shape and of how much of its grace period it uses.
    """
    cluster = Cluster(nodes(1, gpu_count=8), {"a": Behaviour(run_ms=100_000, stop_ms=stop_ms)})
    cluster.send(quota("lent", 2), quota("due", 6))
    for project in ("due", "lent"):
        cluster.send(submit(spec(task("a", resources=gpus(2), foreach=(1, 2))), project=project))
    cluster.run(5_000)
    cluster.send(submit(spec(task("b", **fields)), project="due"))
    cluster.run(60_000)
    ended_ms = 5_000 + min(stop_ms, 10_000)
    assert timeline(cluster)[4:] == [
        "5.000 lent/a preempted",
        f"{ended_ms / 1000:.3f} due/b admitted",
        f"{ended_ms / 1000 + 1.1:.3f} lent/a admitted",
    ]


def test_cpu_only_tasks_do_not_crowd_out_victim_candidates() -> None:
    """The 100 CPU-only tasks are cheaper to preempt, but they hold no resource that the gang lacks."""
    cluster = Cluster(nodes(1, gpu_count=8, cpu_millis=200_000), {"a": Behaviour(run_ms=100_000)})
    cluster.send(quota("lent", 2), quota("due", 6))
    small = task("a", resources=Resources(cpu_millis=1_000), foreach=tuple(range(100)))
    cluster.send(submit(spec(task("a", resources=gpus(2), foreach=(1, 2, 3, 4))), project="lent"))
    cluster.send(submit(spec(small), project="lent"))
    cluster.run(5_000)
    cluster.send(submit(spec(task("b", resources=gpus(4))), project="due"))
    cluster.run(5_000)
    assert timeline(cluster)[104:107] == ["5.000 lent/a preempted", "5.000 lent/a preempted", "5.200 due/b admitted"]


def test_preemption_for_whole_node_picks_node_that_can_be_emptied() -> None:
    """Four of the five nodes run a task that cannot be preempted.

    Those nodes also run more cheap candidates than one victim search considers. Preempting these candidates would not
    empty any node.
    """
    inventory = tuple(Node(f"n{k}", gpu_type="H100", gpu_count=4, labels={"n": f"{k}"}) for k in range(5))
    cluster = Cluster(inventory, lambda attempt, rank: Behaviour(run_ms=100_000), policy=Policy(victims_count=2))
    cluster.send(quota("lent", 0), quota("own", 4), quota("due", 4))
    single = [Resources(gpu_count=1, node_labels=(("n", f"{k}"),)) for k in range(4)]
    cluster.send(submit(spec(task("whole", resources=gpus(4))), project="lent"))
    cluster.send(
        submit(spec(*[task(f"kept{k}", resources=request) for k, request in enumerate(single)]), project="own")
    )
    cluster.run(1_000)
    small = [task(f"small{k}", resources=request, foreach=(1, 2, 3)) for k, request in enumerate(single)]
    cluster.send(submit(spec(*small), project="lent"))
    cluster.run(1_000)
    cluster.send(submit(spec(task("b", resources=gpus(1), gang=Gang(4, topology="same-node"))), project="due"))
    cluster.run(1_000)
    assert [line for line in timeline(cluster) if line >= "2"] == ["2.000 lent/whole preempted", "2.200 due/b admitted"]


def test_cpu_only_tasks_are_preempted_when_gang_lacks_cpus() -> None:
    cluster = Cluster(nodes(1, gpu_count=8, cpu_millis=4_000), dict.fromkeys("as", Behaviour(run_ms=100_000)))
    cluster.send(quota("lent", 2), quota("due", 6))
    small = task("s", resources=Resources(cpu_millis=1_000), foreach=(1, 2, 3, 4))
    cluster.send(submit(spec(task("a", resources=gpus(4)), small), project="lent"))
    cluster.run(5_000)
    both = Resources(gpu_count=4, cpu_millis=2_000)
    cluster.send(submit(spec(task("b", resources=both)), project="due"))
    cluster.run(5_000)
    lines = timeline(cluster)
    assert lines.count("5.000 lent/s preempted") == 2
    assert "5.200 due/b admitted" in lines


def test_quota_released_in_stages_stays_reserved() -> None:
    """The gang needs the quota of two victims that exit at different times.

    Readmitting the first victim in between would make the second preemption futile (L7).
    """
    behaviors = {"a[0]": Behaviour(run_ms=100_000, stop_ms=200), "a[1]": Behaviour(run_ms=100_000, stop_ms=5_000)}
    cluster = Cluster(nodes(3, gpu_count=4), behaviors)
    cluster.send(quota("pool", 8, 0), quota("pool/lent", 0), quota("pool/due", 8))
    cluster.send(submit(spec(task("a", resources=gpus(4), foreach=(1, 2))), project="pool/lent"))
    cluster.run(1_000)
    cluster.send(submit(spec(task("b", resources=gpus(4), replicas=2)), project="pool/due"))
    cluster.run(6_000)
    assert timeline(cluster)[2:] == [
        "1.000 pool/lent/a preempted",
        "1.000 pool/lent/a preempted",
        "6.000 pool/due/b admitted",
    ]


def test_reservation_releases_quota_when_its_node_is_lost() -> None:
    """One of the two reserved nodes is lost while the victim on the other node is still stopping."""
    cluster = Cluster(nodes(3, gpu_count=4), {"a": Behaviour(run_ms=100_000, stop_ms=5_000)})
    cluster.send(quota("pool", 8, 0), quota("pool/lent", 0), quota("pool/due", 8))
    cluster.send(submit(spec(task("a", resources=gpus(4), foreach=(1, 2))), project="pool/lent"))
    cluster.run(1_000)
    cluster.send(submit(spec(task("b", resources=gpus(4), replicas=2)), project="pool/due"))
    (reservation,) = cluster.state.reservations.values()
    cluster.lose(reservation.places[0].node)
    assert timeline(cluster)[4:] == ["1.000 pool/lent/a admitted"]


def test_tenants_within_nominal_quota_go_before_borrowers() -> None:
    """`large` has the lower share but already uses its full nominal quota.

    If `large` could borrow whenever a task of `small` ends, it would be preempted immediately each time.
    """
    cluster = Cluster(nodes(1, gpu_count=8), {"a": Behaviour(run_ms=100_000), "b": Behaviour(run_ms=2_000)})
    cluster.send(quota("large", 4), quota("small", 4), SetTenant(tenant="large", weight_millis=10_000))
    backlogs = [("large", task("a", resources=gpus(2), foreach=(1, 2, 3))),
                ("small", task("b", resources=gpus(2), foreach=(1, 2, 3, 4)))]  # fmt: skip
    cluster.send(*[submit(spec(backlog), project=project) for project, backlog in backlogs])
    cluster.run(10_000)
    admitted = [line.split()[1] for line in timeline(cluster)]
    assert admitted == ["large/a", "small/b", "large/a", "small/b", "small/b", "small/b", "large/a"], timeline(cluster)


def test_quotas_on_different_resources_do_not_cause_preemption_loop() -> None:
    """One tenant has a GPU quota and the other has a pod quota, so each borrows from the other (L7)."""
    cluster = Cluster(nodes(1, gpu_count=4, slot_count=4), {"a": Behaviour(run_ms=10_000)})
    cluster.send(quota("gpus", 4), SetQuota(tenant="pods", changes={"pods": {"nominal": 1}}))
    for project, request in (("gpus", 4), ("pods", 1)):
        cluster.send(submit(spec(task("a", resources=gpus(request))), project=project))
    cluster.run(60_000)
    assert [line.split()[1:] for line in timeline(cluster)] == [["gpus/a", "admitted"], ["pods/a", "admitted"]]


def test_reservation_passes_to_next_item_when_first_starts_elsewhere() -> None:
    """The first item starts on the node that `short` frees. The second item gets the victim's node (L7)."""
    behaviors = {"a": Behaviour(run_ms=100_000, stop_ms=5_000), "b": Behaviour(run_ms=100_000)}
    cluster = Cluster(nodes(2, gpu_count=4), {**behaviors, "short": Behaviour(run_ms=2_000)})
    cluster.send(submit(spec(task("a", resources=gpus(4))), priority=300))
    cluster.send(submit(spec(task("short", resources=gpus(4))), priority=900))
    cluster.run(1_000)
    cluster.send(submit(spec(task("b", resources=gpus(4), foreach=(1, 2)))))
    cluster.run(2_000)
    cluster.send(submit(spec(task("c", resources=gpus(4))), project="other"))
    cluster.run(4_000)
    assert timeline(cluster)[2:] == [
        "1.000 default/a preempted",
        "2.100 default/b admitted",
        "6.000 default/b admitted",
    ]


def test_preemption_waits_for_quota_expected_to_be_released_soon() -> None:
    """A borrower that is expected to finish within `patience_ms` is preempted only if that forecast proves wrong."""
    cluster = Cluster(nodes(2, gpu_count=4), policy=Policy(patience_ms=30_000))
    cluster.send(quota("pool", 4, 0), quota("pool/lent", 0), quota("pool/due", 4))
    borrows, due = (submit(spec(task(name, resources=gpus(4))), project=f"pool/{name}") for name in ("lent", "due"))
    cluster.send(borrows)
    cluster.run()
    cluster.send(borrows)
    cluster.send(due)
    cluster.run()
    assert "preempted" not in " ".join(timeline(cluster))
    cluster.behaviours = {"lent": Behaviour(run_ms=100_000)}
    cluster.send(borrows)
    cluster.send(due)
    cluster.run(6_000)
    assert [line.split()[1:] for line in timeline(cluster)[4:6]] == [
        ["pool/lent/lent", "preempted"],
        ["pool/due/due", "admitted"],
    ]


def test_victim_search_is_retried_after_uncordon() -> None:
    """Preemption is futile while a node that the gang needs is cordoned."""
    cluster = Cluster(nodes(2, gpu_count=4), {"a": Behaviour(run_ms=100_000)})
    cluster.send(quota("pool", 8, 0), quota("pool/lent", 0), quota("pool/due", 8), Cordon(nodes=("n2",)))
    cluster.send(submit(spec(task("a", resources=gpus(4))), project="pool/lent"))
    cluster.run(1_000)
    cluster.send(submit(spec(task("b", resources=gpus(4), replicas=2)), project="pool/due"))
    assert timeline(cluster)[1:] == []
    cluster.send(Uncordon(nodes=("n2",)))
    assert timeline(cluster)[1:] == ["1.000 pool/lent/a preempted"]


def test_gang_partly_within_nominal_quota_is_ordered_by_share() -> None:
    """An idle tenant with a quota of two GPUs requests three. Its gang must not queue behind all smaller requests."""
    cluster = Cluster(nodes(1, gpu_count=4), {"a": Behaviour(run_ms=2_000)}, policy=Policy(preempt="off"))
    cluster.send(quota("large", 2), quota("small", 2), submit(spec(task("a", resources=gpus(4))), project="other"))
    small = submit(spec(task("a", resources=gpus(1), foreach=(1, 2))), project="small")
    cluster.send(submit(spec(task("a", resources=gpus(3))), project="large"), small)
    cluster.run(2_500)
    assert [line.split()[1] for line in timeline(cluster)] == ["other/a", "large/a", "small/a"]


def long_running(**stop_ms: int) -> dict[str, Behaviour]:
    """Build long-running behaviors that exit the given number of milliseconds after a stop request."""
    return {name: Behaviour(run_ms=100_000, stop_ms=ms) for name, ms in stop_ms.items()}


def test_reservation_holds_when_its_gpus_are_swapped() -> None:
    """`small` takes a GPU that was planned for `due`, which can use another GPU instead.

    Three GPUs remain reserved, so `whole` cannot fit and must not trigger a preemption (L7).
    """
    cluster = Cluster(nodes(1, gpu_count=4), long_running(slow=5_000, fast=200, small=200))
    cluster.send(submit(spec(task("slow", resources=gpus(2)), task("fast", resources=gpus(2))), priority=300))
    cluster.run(1_000)
    cluster.send(submit(spec(task("due", resources=gpus(1), gang=Gang(3, topology="same-node"))), priority=500))
    cluster.run(1_000)
    cluster.send(submit(spec(task("small", resources=gpus(1))), priority=300))
    cluster.send(submit(spec(task("whole", resources=gpus(4)))))
    cluster.run(4_500)
    assert timeline(cluster)[4:] == ["2.000 default/small admitted", "6.000 default/due admitted"]


def test_reservations_on_same_node_are_protected_together() -> None:
    """Admitting `small` would leave enough GPUs for either reservation, but not for both (L7)."""
    behaviors = long_running(fast=200, slow=5_000, late=5_000, b=200, c=200)
    cluster = Cluster(nodes(1, gpu_count=4), behaviors, policy=Policy(patience_ms=0))
    cluster.send(submit(spec(task("fast", resources=gpus(1)), task("slow", resources=gpus(1))), priority=300))
    cluster.run(2_000)
    cluster.send(submit(spec(task("late", resources=gpus(2))), priority=300))
    cluster.run(1_000)
    pair = Gang(2, topology="same-node")
    cluster.send(submit(spec(task("b", resources=gpus(2)))), submit(spec(task("c", resources=gpus(1), gang=pair))))
    cluster.run(1_000)
    cluster.send(submit(spec(task("small", resources=gpus(1))), project="other"))
    cluster.run(4_500)
    assert timeline(cluster)[6:] == ["8.000 default/b admitted", "8.000 default/c admitted"]


def test_reservation_does_not_take_quota_freed_for_another() -> None:
    """All three gangs fit eventually, but `b` must not start early on the quota that was freed for `c` (L7)."""
    behaviors = long_running(z=6_000, y=5_000, slow=2_000, fast=200, b=200, c=200, d=200)
    cluster = Cluster(nodes(3, gpu_count=4, cpu_millis=4_000), behaviors, policy=Policy(patience_ms=0))
    cluster.send(quota("default", 4, 0))
    for name in ("z", "y", "slow", "fast"):
        cluster.send(submit(spec(task(name, resources=gpus(1))), priority=300))
        cluster.run(1_000)
    resource_requests = {"c": gpus(2), "b": gpus(1), "d": Resources(gpu_count=1, cpu_millis=1_000)}
    cluster.send(*[submit(spec(task(name, resources=request))) for name, request in resource_requests.items()])
    cluster.run(7_000)
    assert timeline(cluster)[8:] == [
        "6.000 default/c admitted",
        "9.000 default/b admitted",
        "10.000 default/d admitted",
    ]


def test_gang_uses_its_reserved_node_when_best_node_is_reserved_for_another() -> None:
    """`pair` fits equally well on n1, but n1 is reserved for `whole`. The rest of n2 is reserved for `half` (L7)."""
    inventory = tuple(Node(f"n{k}", gpu_type="H100", gpu_count=4, labels={"n": f"{k}"}) for k in (1, 2))
    behaviors = long_running(fast=200, slow=5_000, late=5_000, last=1_000, whole=200, pair=200, half=200)
    cluster = Cluster(inventory, behaviors, policy=Policy(patience_ms=0))
    on = {k: Resources(gpu_count=2, node_labels=(("n", f"{k}"),)) for k in (1, 2)}
    for name, k in (("fast", 1), ("slow", 1), ("late", 2), ("last", 2)):
        cluster.send(submit(spec(task(name, resources=on[k])), priority=300))
        cluster.run(1_000)
    whole = Resources(gpu_count=4, node_labels=(("n", "1"),))
    cluster.send(submit(spec(task("whole", resources=whole)), priority=800))
    cluster.send(submit(spec(task("pair", resources=gpus(1), gang=Gang(2, topology="compact")))))
    cluster.send(submit(spec(task("half", resources=on[2]))))
    cluster.run(6_000)
    assert timeline(cluster)[8:] == [
        "5.000 default/pair admitted",
        "9.000 default/whole admitted",
        "9.000 default/half admitted",
    ]


@pytest.mark.parametrize(
    ("rules", "short", "each", "due"),
    [((), 4, 2, 3), ((quota("default", 4, 0),), 2, 1, 2)],
    ids=["capacity", "quota"],
)
def test_reservation_is_released_when_no_pending_gang_needs_it(
    rules: tuple[SetQuota, ...], short: int, each: int, due: int
) -> None:
    """`due` starts on the resources that `short` releases, while one of its victims is still stopping.

    No similar gang is pending, so the victim that has already exited is readmitted immediately.
    """
    cluster = Cluster(nodes(2, gpu_count=4), {**long_running(slow=5_000, fast=200), "short": Behaviour(run_ms=2_000)})
    cluster.send(*rules)
    cluster.send(submit(spec(task("short", resources=gpus(short))), priority=900))
    cluster.send(submit(spec(task("slow", resources=gpus(each)), task("fast", resources=gpus(each))), priority=300))
    cluster.run(1_000)
    cluster.send(submit(spec(task("due", resources=gpus(due)))))
    cluster.run(2_000)
    assert timeline(cluster)[5:] == ["2.100 default/due admitted", "2.100 default/fast admitted"]


def test_reservation_is_released_when_preemptor_is_suspended() -> None:
    """The victim that has already exited is readmitted immediately."""
    cluster = Cluster(nodes(1, gpu_count=4), long_running(slow=5_000, fast=200))
    cluster.send(submit(spec(task("slow", resources=gpus(2)), task("fast", resources=gpus(2))), priority=300))
    cluster.run(1_000)
    cluster.send(submit(spec(task("due", resources=gpus(3)))))
    cluster.run(1_000)
    cluster.send(Suspend(workflow=2))
    assert timeline(cluster)[4:] == ["2.000 default/fast admitted"]


def test_victim_search_is_retried_after_cpu_only_task_ends() -> None:
    """Preempting `less` frees too few slots for `wide` until `small` finishes and releases its slot."""
    behaviors = {**long_running(less=200, wide=200), "small": Behaviour(run_ms=5_000)}
    cluster = Cluster(nodes(1, gpu_count=4, slot_count=3), behaviors, policy=Policy(patience_ms=0))
    cluster.send(
        submit(spec(task("small")), project="other"), submit(spec(task("less", resources=gpus(2))), priority=300)
    )
    cluster.run(1_000)
    cluster.send(submit(spec(task("wide", resources=gpus(1), replicas=3))))
    cluster.run(5_000)
    assert timeline(cluster)[2:] == ["5.100 default/less preempted", "5.300 default/wide admitted"]


def test_victim_search_is_retried_when_tenant_starts_borrowing() -> None:
    """`lent` starts to borrow in the same cycle, after the search for `due` found no victims."""
    cluster = Cluster(nodes(3, gpu_count=4), long_running(a=200, b=200, c=200), policy=Policy(patience_ms=0))
    cluster.send(quota("lent", 8, 2), quota("due", 8))
    cluster.send(submit(spec(task("a", resources=gpus(4), foreach=(1, 2, 3))), project="lent"))
    cluster.send(submit(spec(task("b", resources=gpus(1), replicas=3, foreach=(1, 2))), project="due"))
    cluster.send(submit(spec(task("c", resources=gpus(1))), project="lent/more"))
    cluster.run(1_000)
    assert timeline(cluster)[3:6] == ["0.000 lent/more/c admitted", "0.000 lent/a preempted", "0.200 due/b admitted"]


def test_gang_falls_back_to_other_gpu_model_when_quota_is_reserved() -> None:
    """`c` prefers an H100 and one is free, but the entire H100 quota is reserved for `b`."""
    inventory = (Node("a", gpu_type="A100", gpu_count=4), *nodes(2, gpu_type="H100", gpu_count=4))
    behaviors = {"a[0]": Behaviour(run_ms=100_000, stop_ms=200), "a[1]": Behaviour(run_ms=100_000, stop_ms=5_000)}
    cluster = Cluster(inventory, behaviors)
    bounds = {"nominal": 4_000, "borrow_max": 0}
    cluster.send(*[SetQuota(tenant=name, changes={"gpus/H100": bounds}) for name in ("pool", "pool/due")])
    lent, due, other = gpus(2, "H100"), gpus(4, "H100"), gpus(1, "H100", "A100")
    cluster.send(quota("pool/due", 4), quota("pool/lent", 0), quota("pool", 12))
    cluster.send(submit(spec(task("a", resources=lent, foreach=(1, 2))), project="pool/lent"))
    cluster.run(1_000)
    cluster.send(submit(spec(task("b", resources=due)), project="pool/due"))
    cluster.run(1_000)
    cluster.send(submit(spec(task("c", resources=other)), project="pool/other"))
    assert timeline(cluster)[2:] == [
        "1.000 pool/lent/a preempted",
        "1.000 pool/lent/a preempted",
        "2.000 pool/other/c admitted",
    ]


def test_victim_search_is_retried_when_running_priority_is_lowered() -> None:
    """The pending gang is blocked by quota, and only the priority change can trigger a new search."""
    cluster = Cluster(nodes(2, gpu_count=4), long_running(a=200, b=200), policy=Policy(patience_ms=0))
    cluster.send(quota("default", 4, 0))
    for name in ("a", "b"):
        cluster.send(submit(spec(task(name, resources=gpus(4)))))
        cluster.run(1_000)
    cluster.send(SetPriority(workflow=1, priority=200))
    cluster.run(1_000)
    assert timeline(cluster)[1:] == ["2.000 default/a preempted", "2.200 default/b admitted"]


def test_victim_search_is_retried_when_unrelated_tenant_frees_capacity() -> None:
    """`e` is blocked by a quota whose usage does not change. Reclaiming it is futile until `d` frees a whole node."""
    inventory = tuple(Node(f"n{k}", gpu_type="H100", gpu_count=4, labels={"n": f"{k}"}) for k in (1, 2, 3))
    on = [Resources(gpu_count=1, node_labels=(("n", f"{k}"),)) for k in (1, 2, 3)]
    behaviors = {**long_running(a=200, b=200, c=200, e=200), "d": Behaviour(run_ms=5_000)}
    cluster = Cluster(inventory, behaviors, policy=Policy(patience_ms=0))
    cluster.send(quota("pool", 8, 0), quota("pool/due", 4), quota("pool/lent", 4))
    cluster.send(submit(spec(task("c", resources=on[0])), project="other"))
    cluster.send(submit(spec(task("c", resources=on[1])), project="other"))
    cluster.send(submit(spec(task("d", resources=on[2], replicas=4)), project="other"))
    lent = [task(name, resources=request, foreach=(1, 2, 3)) for name, request in zip("ab", on, strict=False)]
    cluster.send(submit(spec(*lent), project="pool/lent"))
    cluster.run(1_000)
    due = task("e", resources=gpus(1), gang=Gang(4, topology="same-node"))
    cluster.send(submit(spec(due), project="pool/due"))
    cluster.run(5_000)
    assert [line.split()[1:] for line in timeline(cluster)[9:]] == [
        ["pool/lent/a", "preempted"],
        ["pool/lent/a", "preempted"],
        ["pool/due/e", "admitted"],
    ]


def test_victim_search_over_cycle_limit_runs_in_next_cycle() -> None:
    """Six futile searches exceed the limit of a cycle. The seventh must run without any further state change."""
    cluster = Cluster(nodes(2, gpu_count=4), long_running(lent=200, one=200), policy=Policy(patience_ms=0))
    names = ("pool/a1", "pool/a2", "pool/a3", "pool/a4", "pool/a5", "pool/a6", "pool/b")
    cluster.send(quota("pool", 4, 0), quota("pool/lent", 0), *[quota(name, 12) for name in names])
    cluster.send(submit(spec(task("lent", resources=gpus(4))), project="pool/lent"))
    cluster.run(1_000)
    wide = [spec(task("wide", resources=gpus(2), replicas=count)) for count in (3, 4, 5, 6, 3, 4)]
    single = spec(task("one", resources=gpus(4)))
    cluster.send(*[submit(workflow, project=name) for name, workflow in zip(names, (*wide, single), strict=True)])
    cluster.send(Poke())
    cluster.run(1_000)
    assert timeline(cluster)[1:] == ["1.000 pool/lent/lent preempted", "1.200 pool/b/one admitted"]


@pytest.mark.parametrize("wait_ms", [0, 5_000])
def test_elastic_gangs_converge_to_their_nominal_quotas(wait_ms: int) -> None:
    """`a` uses all four nodes and is preempted once. Each tenant then gets two nodes.

    If `b` took all four nodes, the tenants would preempt each other forever (L7).
    """
    cluster = Cluster(nodes(4, gpu_count=4), {"t": Behaviour(run_ms=100_000)}, policy=Policy(patience_ms=0))
    cluster.send(quota("a", 8), quota("b", 8))
    gang = Gang(4, min_replicas=2, wait_ms=wait_ms)
    for project in ("a", "b"):
        cluster.send(submit(spec(task("t", resources=gpus(4), gang=gang)), project=project))
        cluster.run(1_000)
    cluster.run()
    assert [line.split()[1:] for line in timeline(cluster)] == [
        ["a/t", "admitted"],
        ["a/t", "preempted"],
        ["b/t", "admitted"],
        ["a/t", "admitted"],
    ]
    assert [len(event.places) for event in cluster.of(ev.ItemAdmitted)] == [4, 2, 2]


def test_elastic_gang_exceeds_minimum_size_when_preemption_frees_more() -> None:
    """The gang preempts only for its minimum of one replica, but it uses all the nodes that the victim frees."""
    cluster = Cluster(nodes(4, gpu_count=4), {"t": Behaviour(run_ms=100_000)}, policy=Policy(patience_ms=0))
    cluster.send(quota("a", 8), quota("b", 8))
    for project, minimum in (("a", 0), ("b", 1)):
        cluster.send(submit(spec(task("t", resources=gpus(4), gang=Gang(4, min_replicas=minimum))), project=project))
        cluster.run(1_000)
    assert [len(event.places) for event in cluster.of(ev.ItemAdmitted)] == [4, 4]


def test_lower_priority_task_in_project_is_preempted_first() -> None:
    """`urgent` would lose less work, but it would then preempt `plain`, so both tasks would lose their work."""
    cluster = Cluster(nodes(2, gpu_count=4), long_running(plain=200, urgent=200), policy=Policy(patience_ms=0))
    cluster.send(quota("lent", 4), quota("due", 4))
    for name, priority in (("plain", 500), ("urgent", 800)):
        cluster.send(submit(spec(task(name, resources=gpus(4))), project="lent", priority=priority))
        cluster.run(5_000)
    cluster.send(submit(spec(task("b", resources=gpus(4))), project="due"))
    cluster.run(1_000)
    assert timeline(cluster)[2:] == ["10.000 lent/plain preempted", "10.200 due/b admitted"]
