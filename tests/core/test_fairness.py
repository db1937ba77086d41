"""Tests for fair-share ordering (invariant S24) and freedom from starvation (invariant L8).

S24 assumes that tenants have a constant backlog of identical gangs and no quotas. Each admission then goes to a tenant
with the lowest normalized share, which is its usage divided by its weight. An admission therefore puts a tenant ahead
of another waiting tenant by at most one gang, normalized by the smaller weight. Tasks can end at any time, so the bound
applies only to admissions.
"""

from random import Random
from typing import Any

import hypothesis.strategies as st
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from support import effort

from ffd.core import events as ev
from ffd.core.commands import Cordon, SetQuota, SetTenant
from ffd.core.model import AttemptId, Node
from ffd.core.policy import Policy
from ffd.core.spec import Checkpoint, Gang, Resources, Task, Timeouts
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

NODES_COUNT, GPUS = 4, 4
PHASES = [Phase.explicit, Phase.generate]  # Skip shrinking, which takes minutes for these tests.


@settings(max_examples=effort.examples(25), phases=PHASES, suppress_health_check=list(HealthCheck))
@given(
    weights=st.lists(st.sampled_from((500, 1_000, 2_000, 3_000)), min_size=2, max_size=3),
    replicas=st.sampled_from((1, 1, 2, 4)),
    seed=st.integers(0, 10**6),
    depth=st.sampled_from(("", "group/")),
)
def test_each_admission_goes_to_the_lowest_normalized_share(
    weights: list[int], replicas: int, seed: int, depth: str
) -> None:
    cluster = Cluster(nodes(NODES_COUNT, gpu_count=GPUS), _durations(seed), is_checked=False)
    names = [f"{depth}t{number}" for number in range(len(weights))]
    cluster.send(*[SetTenant(tenant=name, weight_millis=w) for name, w in zip(names, weights, strict=True)])
    backlog = spec(task("a", resources=gpus(2), replicas=replicas, foreach=tuple(range(40))))
    cluster.send(*[submit(backlog, project=name) for name in names])
    cluster.run(20_000)
    usage = dict.fromkeys(names, 0)
    weight_of = dict(zip(names, weights, strict=True))
    projects = {event.workflow: event.project for event in cluster.of(ev.WorkflowAccepted)}
    waiting = dict.fromkeys(names, 40)
    admitted_count = 0
    for at_ms, event in cluster.event_log:
        if isinstance(event, ev.ItemAdmitted):
            name, admitted_count = projects[event.attempt.workflow], admitted_count + 1
            if at_ms:  # At time 0, the first submission filled the cluster before the others arrived.
                lowest = min(usage[tenant] / weight_of[tenant] for tenant in names if waiting[tenant])
                assert usage[name] / weight_of[name] == lowest, f"S24 {name} was served with {usage} at {at_ms} ms"
            usage[name] += 2 * replicas
            waiting[name] -= 1
        elif isinstance(event, ev.AttemptEnded):
            usage[projects[event.attempt.workflow]] -= 2 * replicas
    assert admitted_count > 20


def _durations(seed: int) -> Any:
    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        return Behaviour(run_ms=Random(f"{seed} {attempt.label()}").choice((500, 900, 1_700)), start_ms=0)

    return behave


@pytest.mark.full
def test_shares_follow_weights_under_steady_load() -> None:
    """Admissions follow the 3:1 weights while both tenants have pending tasks."""
    cluster = Cluster(nodes(1, gpu_count=8), {"a": Behaviour(run_ms=1_000, start_ms=0)})
    cluster.send(SetTenant(tenant="big", weight_millis=3_000), SetTenant(tenant="small", weight_millis=1_000))
    for project in ("small", "big"):
        cluster.send(submit(spec(task("a", resources=gpus(1), foreach=tuple(range(200)))), project=project))
    cluster.run(30_000)
    done = [
        event.attempt.workflow for at_ms, event in cluster.event_log if isinstance(event, ev.ItemAdmitted) and at_ms
    ]
    assert done.count(2) == pytest.approx(3 * done.count(1), abs=8)  # `small` ran alone for the first second.


# ---------------------------------------------------------------------------------------------------------- starvation

SMALL_MS = 900
INVENTORY = (*nodes(2, gpu_count=4, gpu_type="A"), Node("other", gpu_type="B", gpu_count=1))


def starvation_scenario(
    large: Task, small: Task, *, policy: Policy | None = None, before: Any = (), **fields: Any
) -> Cluster:
    """Return a cluster that receives two small tasks every 150 ms for 90 s, and the large gang after 2 s."""
    cluster = Cluster(
        INVENTORY, {"s": Behaviour(run_ms=SMALL_MS), "g": Behaviour(run_ms=500)}, policy=policy,
        is_checked=False,
    )  # fmt: skip
    cluster.send(*before)
    for number in range(600):
        cluster.at(150 * number, lambda: cluster.send(*[submit(spec(small, name="small"), project="small")] * 2))
    cluster.at(
        2_000, lambda: cluster.send(submit(spec(large, name="large"), project=fields.pop("project", "large"), **fields))
    )
    return cluster


def started_ms(cluster: Cluster, for_ms: int = 90_000) -> int | None:
    """Run the cluster and return the time at which the large gang was admitted, or None if it was not."""
    cluster.run(for_ms)
    times_ms = [
        at for at, event in cluster.event_log if isinstance(event, ev.ItemAdmitted) and event.attempt.task == "g"
    ]
    return times_ms[0] if times_ms else None


def large(**fields: Any) -> Task:
    return task("g", resources=gpus(4), gang=Gang(replicas=2, **fields))


def small(run_ms: int = 0, **fields: Any) -> Task:
    return task("s", resources=gpus(1, **fields), timeouts=Timeouts(run_ms=run_ms))


MODEL_QUOTA = SetQuota(tenant="large", changes={"gpus/B": {"nominal": 0, "borrow_max": 0}})


@pytest.mark.full
@pytest.mark.parametrize(
    ("gang", "work", "more"),
    [
        (large(), small(run_ms=1_000), {}),
        (large(), small(), {}),
        (large(topology="compact"), small(), {}),
        (large(min_replicas=2, wait_ms=1_000), small(), {}),
        (large(), small(), {"before": [SetTenant(tenant="large", weight_millis=1)]}),
        (large(), small(), {"before": [MODEL_QUOTA]}),
        (large(), small(), {"project": "small", "priority": 450, "policy": Policy(aging_admissions_count=1)}),
        (large(), small(), {"policy": Policy(reservations_count=1)}),
    ],
    ids=["declared", "unknown", "compact", "elastic", "high-share", "model-quota", "low-priority", "one-reservation"],
)
def test_large_gang_is_admitted_despite_a_constant_stream_of_small_tasks(
    gang: Task, work: Task, more: dict[str, Any]
) -> None:
    """Check invariant L8."""
    at_ms = started_ms(starvation_scenario(gang, work, **more))
    assert at_ms is not None, "L8 the gang starved"


@pytest.mark.full
def test_large_gang_starves_without_reservations() -> None:
    """Confirm that the load in the previous test is heavy enough to cause starvation."""
    assert started_ms(starvation_scenario(large(), small(), policy=Policy(reservations_count=0))) is None


def test_gang_limited_by_model_quota_starts_when_allowed_gpus_are_freed() -> None:
    """Check invariant L8 when no reservation makes the scheduler reconsider the gang."""
    cluster = Cluster(INVENTORY, {"s": Behaviour(run_ms=SMALL_MS)}, policy=Policy(reservations_count=0))
    blocker = task("s", resources=gpus(4), gang=Gang(replicas=2))
    cluster.send(MODEL_QUOTA, submit(spec(blocker), project="other"))
    cluster.send(submit(spec(task("g", resources=gpus(1), replicas=2)), project="large"))
    assert started_ms(cluster) == SMALL_MS + 100


def test_gang_limited_by_model_quota_starts_when_the_quota_is_removed() -> None:
    """The quota change must trigger the admission, because no other input may ever arrive (invariant L6)."""
    cluster = Cluster(INVENTORY)
    cluster.send(MODEL_QUOTA, submit(spec(task("g", resources=gpus(1), replicas=9)), project="large"))
    assert not cluster.of(ev.ItemAdmitted)
    cluster.send(SetQuota(tenant="large", changes={"gpus/B": None}))
    assert cluster.of(ev.ItemAdmitted)


@pytest.mark.full
def test_reservation_moves_when_its_node_is_cordoned() -> None:
    """Otherwise the gang would wait for the cordoned node forever (invariant L8)."""
    cluster = starvation_scenario(task("g", resources=gpus(4)), small(), policy=Policy(overtakes_count=2))
    cluster.at(
        2_100, lambda: cluster.send(Cordon(nodes=(next(iter(cluster.state.reservations.values())).places[0].node,)))
    )
    assert started_ms(cluster) is not None, "L8 the gang starved"


@pytest.mark.parametrize(("projects", "count"), [(("large", "large"), 2), (("large", "other"), 1)])
def test_later_gangs_get_reservations_when_only_one_project_is_pending(projects: tuple[str, str], count: int) -> None:
    cluster = Cluster(INVENTORY, {"s": Behaviour(run_ms=SMALL_MS)})
    timeouts = Timeouts(run_ms=60_000)
    cluster.send(submit(spec(task("s", resources=gpus(4), replicas=2, timeouts=timeouts)), project="runs"))
    # Both need one node, because gangs on several nodes have their own reservations.
    heads = [task("g", resources=gpus(size), timeouts=timeouts) for size in (4, 3)]
    cluster.send(*(submit(spec(head), project=project) for head, project in zip(heads, projects, strict=True)))
    assert len(cluster.state.reservations) == count


# ------------------------------------------------------------------------------------------------------------- EASY


@pytest.mark.parametrize(("second_s", "backfilled"), [(52, ["second"]), (55, [])])
def test_task_does_not_backfill_with_the_shorter_timeout_of_a_similar_task(second_s: int, backfilled: list[str]):
    """The gang reserves both nodes for 54 s. `first` and `second` share a kind, because their timeouts are similar."""
    cluster = Cluster(nodes(2, gpu_count=GPUS), lambda attempt, rank: Behaviour(run_ms=50_000, start_ms=0))

    def job(name: str, run_s: int, priority: int, replicas: int = 1) -> Any:
        timeouts = Timeouts(run_ms=run_s * 1_000)
        return submit(spec(task(name, resources=gpus(GPUS), replicas=replicas, timeouts=timeouts)), priority=priority)

    cluster.send(job("running", 54, priority=0))
    cluster.send(job("gang", 60, priority=2, replicas=2))
    cluster.send(job("first", 53, priority=0), job("second", second_s, priority=1))
    assert [event.attempt.task for event in cluster.of(ev.ItemAdmitted)] == ["running", *backfilled]


@st.composite
def loads(draw: st.DrawFn) -> list[tuple[int, int, int]]:
    """Generate (GPUs per replica, replicas, seconds) for gangs that are all submitted at the start."""
    gang = st.tuples(st.sampled_from((1, 2, 4)), st.sampled_from((1, 1, 2, 4)), st.integers(1, 60))
    return draw(st.lists(gang, min_size=3, max_size=25))


@settings(max_examples=effort.examples(25), phases=PHASES, suppress_health_check=list(HealthCheck))
@given(load=loads())
def test_first_gang_in_the_queue_starts_by_its_promised_time(load: list[tuple[int, int, int]]) -> None:
    """Check the EASY backfill guarantee, given exact declared durations and no higher-priority arrivals.

    The test allows a single reservation, because reservations for later gangs can be recomputed and delayed.
    """
    policy = Policy(project_reservations_count=1, preempt="off", aging_points_count=0)
    seconds = {f"w{number}": load[number][2] for number in range(len(load))}
    cluster = Cluster(
        nodes(NODES_COUNT, gpu_count=GPUS),
        lambda attempt, rank: Behaviour(run_ms=seconds[attempt.task] * 1_000, start_ms=0),
        policy=policy, is_checked=False,
    )  # fmt: skip
    promised: dict[str, int] = {}
    for number, (gpu_count, replicas, run_s) in enumerate(load):
        gang = task(
            f"w{number}", resources=Resources(gpu_count=gpu_count), replicas=replicas,
            timeouts=Timeouts(run_ms=run_s * 1_000 + 1), checkpoint=Checkpoint(),
        )  # fmt: skip
        cluster.send(submit(spec(gang)))
        _record_promised_start(cluster, promised)
    for _ in range(2_000):
        before = len(cluster.event_log)
        cluster.run(500)
        _record_promised_start(cluster, promised)
        for at_ms, event in cluster.event_log[before:]:
            if isinstance(event, ev.ItemAdmitted) and event.attempt.task in promised:
                late_ms = at_ms - promised[event.attempt.task]
                assert late_ms <= 0, f"{event.attempt.task} starts {late_ms} ms later than it was promised"
        if not cluster.state.workflows:
            return
    raise AssertionError("L6 the workflows never ended")


def _record_promised_start(cluster: Cluster, promised: dict[str, int]) -> None:
    """Record the first start time that was promised to the gang at the head of the queue."""
    state = cluster.state
    waiting = [
        number
        for number, live in state.workflows.items()
        if any(t.items[0].state == "ready" for t in live.tasks.values())
    ]
    for reservation in state.reservations.values():
        if reservation.entry[1] == min(waiting):
            name = state.workflows[reservation.entry[1]].dag.names[0]
            promised.setdefault(name, reservation.start_at_ms)


def test_nested_tenant_can_use_the_quota_that_it_does_not_lend() -> None:
    """`other` and `team` have no quota of their own, and cannot borrow from `team/own`."""
    cluster = Cluster(nodes(1, gpu_count=8), policy=Policy(preempt="off"))
    exclusive = {"nominal": 4_000, "borrow_max": 0, "lend_max": 0}
    cluster.send(
        SetQuota(tenant="pool", changes={"gpus": {"nominal": 4_000, "borrow_max": 0}}),
        SetQuota(tenant="pool/team/own", changes={"gpus": exclusive}),
        *[submit(spec(task("t", resources=gpus(1))), project=f"pool/{name}") for name in ("other", "team/own")],
        submit(spec(task("t", resources=gpus(1))), project="pool/team"),
    )
    assert [event.attempt.workflow for event in cluster.of(ev.ItemAdmitted)] == [2]
