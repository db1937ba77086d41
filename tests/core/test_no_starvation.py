"""Test that a gang starts within the documented bound although small jobs never stop arriving (invariant L8)."""

from dataclasses import replace
from random import Random

import pytest
from support import effort
from support.core.guarantee_worlds import (
    DAY,
    FAULTS,
    HOUR,
    MINUTE,
    NODE_GPUS,
    RESTARTS,
    Job,
    Quotas,
    SharedCluster,
    other_nodes,
    pool,
)

from ffd.core.policy import Policy

STARVATION = 6 * HOUR
RUN = HOUR  # the longest run time of the small jobs
OVERTAKES = Policy().overtakes_count


def trickle(cluster: SharedCluster, job: Job, every_ms: int = RUN // 2, until_ms: int = 2 * DAY) -> None:
    for at_ms in range(0, until_ms, every_ms):
        cluster.submit(at_ms, replace(job, starts=[], stops=[]))


def split_into_roles(rng: Random, gang: Job, is_unlimited: bool) -> None:
    """Turn one replica into a server and a CPU service. Without quotas, also add a gang role that needs other nodes."""
    if gang.gpus > 1 and gang.replicas > 1:
        gang.replicas -= 1
        gang.other_roles = (Job("", gang.gpus // 2, 1, cpus=gang.gpus, model=gang.model),)
        gang.other_roles += (Job("", 0, 1, cpus=gang.gpus),) * (gang.topology != "compact")
    if gang.topology == "any" and is_unlimited:
        gang.other_roles += (rng.choice((Job("", 0, 3, slices=2), Job("", 0, 1, cpus=60))),)


def check_no_starvation(seed: int, has_faults: bool, has_roles: bool, kinds: tuple[str, ...] = FAULTS) -> None:
    """Submit up to three large gangs to a random cluster with streams of small jobs, and check the bound for each.

    With `has_faults`, some of the jobs are two-node gangs, and a node, a GPU or the daemon fails every few hours. A
    failed job runs again from the start, which doubles the longest run time. With `has_roles`, the large gangs have
    unequal roles, and small jobs also use MIG slices.
    """
    rng = Random(seed)
    sizes = {
        model: rng.choice((1, 2, 4, 8))
        for model in rng.sample(("H100", "MI300X" if has_roles else "A100"), rng.randint(1, 2))
    }
    projects = rng.choice((("a",), ("a", "b"), ("org/a", "org/b"), ("org/a", "org/b", "c")))
    model = next(iter(sizes))
    gpus = NODE_GPUS * rng.randint((sizes[model] + 1) // 2, sizes[model])
    limits = rng.choice(({}, {"gpus": gpus}, {f"gpus/{model}": gpus}, {"cpus": 2 * gpus}, {"gpus": gpus, "pods": gpus}))
    top = projects[0].partition("/")[0]
    quotas: Quotas = {top: {resource: (amount, 0) for resource, amount in limits.items()}} if limits else {}
    nodes = [node for name, count in sizes.items() for node in pool(count, name)]
    nodes += other_nodes(rng) if has_roles else ()
    cluster = SharedCluster(nodes, quotas, Policy(preempt=rng.choice(("all", "off"))), check=97, has_faults=has_faults)
    gang_count = rng.randint(1, 3)
    turn_ms = STARVATION + 4 * RUN * (2 if has_faults else 1)
    until_ms = 2 * HOUR + gang_count * turn_ms
    for project in projects:
        stream = Job(project, rng.choice((0, 1, 1, 2)), cpus=2, priority=rng.choice((500, 500, 510, 600)))
        stream.model = rng.choice(("", model)) if stream.gpus else ""
        is_declared = rng.random() < 0.5
        for at_ms in range(0, until_ms, 20 * MINUTE):
            run_ms = rng.randint(RUN // 2, RUN - 1)
            cluster.submit(at_ms, replace(stream, run_ms=run_ms, declared_ms=RUN * is_declared, starts=[], stops=[]))
    for at_ms in range(0, until_ms, RUN) if has_faults else ():
        cluster.submit(at_ms, Job(projects[-1], 5, 2, RUN // 2, cpus=2, grace_ms=1_000 if kinds == RESTARTS else 0))
    if has_roles:
        trickle(cluster, Job(projects[-1], 0, run_ms=RUN - 1, cpus=4, slices=3), until_ms=until_ms)
    gangs = []
    for k in range(gang_count):
        per_replica = rng.choice((1, 4, 8))
        topology = rng.choice(("any", "any", "compact", "same-rack" if gpus <= 32 else "any"))
        gang = Job(rng.choice(projects[:2]), per_replica, gpus // per_replica, RUN, 2 * per_replica, topology=topology)
        gang.model = model if len(sizes) > 1 and rng.random() < 0.7 else ""
        if has_roles:
            split_into_roles(rng, gang, not quotas)
        if not quotas or gang.project.startswith(top):
            gangs.append(cluster.submit(HOUR + k * MINUTE, gang))
    for at_ms in range(HOUR + 5 * MINUTE, until_ms - HOUR, 3 * HOUR) if has_faults else ():
        cluster.run(at_ms)
        cluster.inject_fault(rng, kinds)
        cluster.run(at_ms + 20 * MINUTE)
        cluster.repair()
    cluster.run(until_ms)
    for k, gang in enumerate(gangs):
        if has_roles and any(earlier.stops for earlier in gangs[:k] if earlier.project == gang.project):
            continue  # These gangs leave gaps, so one can start and be preempted repeatedly. It stays first in line.
        # A gang that has used its turn and is then interrupted takes another turn.
        turns_count = sum(max(1, len(other.starts)) if has_faults and other is not gang else 1 for other in gangs)
        deadline_ms = HOUR + k * MINUTE + turns_count * turn_ms
        if deadline_ms > until_ms:
            continue
        assert gang.starts and gang.starts[0] <= deadline_ms, f"seed {seed}: {gang} starved on {sizes} with {quotas}"


@pytest.mark.scaled
@pytest.mark.parametrize("has_roles", [False, True], ids=["equal", "roles"])
@pytest.mark.parametrize(
    ("seeds", "has_faults"),
    [
        pytest.param(effort.seeds(range(10), fresh=80), False, id="no faults"),
        pytest.param(effort.seeds([*range(4), 85743135], fresh=50), True, id="faults"),
    ],
)
def test_every_gang_starts_within_the_bound(seeds: list[int], has_faults: bool, has_roles: bool) -> None:
    for seed in seeds[: (len(seeds) + 1) // 2] if has_roles else seeds:
        check_no_starvation(seed, has_faults, has_roles)


@effort.each_seed(range(3), fresh=30)
def test_restarted_and_paused_jobs_starve_no_gang(seed: int) -> None:
    check_no_starvation(seed, True, False, RESTARTS)


def small(project: str, **fields: object) -> Job:
    return Job(project, run_ms=RUN, declared_ms=RUN + 1, **fields)


def assert_runs_soon(cluster: SharedCluster, gang: Job) -> None:
    """With two small jobs an hour, the gang has been overtaken often enough after eight hours."""
    gang.run_ms = 2 * HOUR
    cluster.submit(HOUR + 1_000, gang)
    cluster.run(14 * HOUR)
    assert gang.starts and gang.starts[0] <= HOUR + OVERTAKES * RUN // 2 + 2 * RUN
    assert gang.ended_ms and not gang.stops


@pytest.mark.parametrize(("limited", "stream", "project"), [("a", "a", "a"), ("org", "org/a", "org/b")])
def test_gang_that_waits_for_quota_starts(limited: str, stream: str, project: str) -> None:
    cluster = SharedCluster(pool(8), {limited: {"gpus": (16, 0)}}, check=1)
    trickle(cluster, small(stream))
    assert_runs_soon(cluster, Job(project, 8, 2))


def test_gang_of_a_tenant_with_a_higher_share_starts() -> None:
    cluster = SharedCluster(pool(3), {}, check=1)
    cluster.submit(0, Job("b", 8))
    cluster.run(0)
    trickle(cluster, small("a"))
    assert_runs_soon(cluster, Job("b", 8, 2))


def test_gang_starts_while_an_older_gang_waits_for_other_nodes() -> None:
    cluster = SharedCluster(pool(2) + pool(2, "A100"), {}, check=1)
    cluster.submit(0, Job("c", 8, 2, model="H100"))
    cluster.submit(10, Job("d", 8, model="H100"))
    trickle(cluster, small("a", model="A100"))
    assert_runs_soon(cluster, Job("e", 8, 2, model="A100"))


def test_gang_with_a_slightly_lower_priority_starts_and_is_not_preempted_by_the_jobs_it_waited_for() -> None:
    cluster = SharedCluster(pool(1), {}, check=1)
    trickle(cluster, small("a"))
    assert_runs_soon(cluster, Job("a", 8, priority=490))


def test_much_higher_priority_always_goes_first() -> None:
    cluster = SharedCluster(pool(1), {}, check=1)
    trickle(cluster, small("a"))
    gang = cluster.submit(HOUR, Job("a", 8, priority=399))
    cluster.run(DAY)
    assert not gang.starts
    assert all(job.starts == [k * RUN // 2] for k, job in enumerate(cluster.jobs[:48]))


def test_gang_that_waits_for_quota_keeps_no_nodes_idle() -> None:
    cluster = SharedCluster(pool(2), {"a": {"gpus": (16, 0)}}, check=1)
    cluster.submit(0, Job("a"))
    cluster.submit(1, Job("a", 8, 2))
    trickle(cluster, small("b"))
    cluster.run(DAY)
    assert all(job.starts == [k * RUN // 2] for k, job in enumerate(cluster.jobs[2:50]))


def test_hold_does_not_let_a_gang_jump_the_queue_of_its_own_project() -> None:
    """The last job waits longer than `starvation_ms`, but only for gangs that were submitted before it."""
    cluster = SharedCluster(pool(1), {}, Policy(overtakes_count=1), check=1)
    large = [cluster.submit(0, Job("a", 6, run_ms=5 * HOUR, declared_ms=5 * HOUR + 1)) for _ in range(3)]
    late = cluster.submit(1, Job("a", 4, declared_ms=31 * DAY))
    cluster.run(DAY)
    assert [job.starts for job in (*large, late)] == [[0], [5 * HOUR], [10 * HOUR], [15 * HOUR]]


def test_old_backlog_does_not_take_the_share_of_a_newcomer() -> None:
    cluster = SharedCluster(pool(1), {})
    for k in range(400):
        cluster.submit(0, Job("old", run_ms=RUN + k * 1_000))
        cluster.submit(12 * HOUR, Job("new", run_ms=RUN + k * 1_000))
    cluster.run(DAY)
    assert sum(bool(job.nodes) for job in cluster.jobs if job.project == "new") == 4


def test_a_node_failure_does_not_restart_the_wait() -> None:
    cluster = SharedCluster(pool(2), {}, has_faults=True)
    trickle(cluster, small("a", priority=510))
    gang = cluster.submit(HOUR, Job("a", NODE_GPUS, 2, RUN))
    for at_ms in range(2 * HOUR, DAY, 5 * HOUR):
        cluster.run(at_ms - 10 * MINUTE)
        cluster.inject_fault(Random(0), ("node-lost",))
        cluster.run(at_ms + HOUR)
        cluster.repair()
    assert gang.starts and gang.starts[0] < 12 * HOUR


@pytest.mark.parametrize(("overtakes_count", "start_hour"), [(4, 8), (OVERTAKES, 10), (30, 17)])
@pytest.mark.parametrize("every_ms", [HOUR, 3 * HOUR, DAY], ids=["hourly", "every 3 hours", "never"])
def test_daemon_restarts_neither_delay_nor_hasten_a_hold(every_ms: int, overtakes_count: int, start_hour: int) -> None:
    cluster = SharedCluster(pool(3), {}, Policy(overtakes_count=overtakes_count), has_faults=True)
    cluster.submit(0, Job("b", 8))
    cluster.run(0)
    trickle(cluster, Job("a", run_ms=RUN), until_ms=DAY)
    gang = cluster.submit(HOUR + MINUTE, Job("b", 8, 2, RUN))
    for at_ms in range(every_ms + 5 * MINUTE, DAY, every_ms):
        cluster.run(at_ms)
        cluster.inject_fault(Random(0), ("restart",))
    cluster.run(DAY)
    assert gang.starts == [start_hour * HOUR]


def test_gang_starts_although_three_daemon_restarts_discard_its_hold() -> None:
    check_no_starvation(5611389, has_faults=True, has_roles=True)


def test_items_of_an_earlier_sweep_still_count_as_overtakes_after_a_restart() -> None:
    cluster = SharedCluster(pool(2), {}, has_faults=True)
    cluster.submit(0, Job("b", 8))
    cluster.submit(0, Job("a", run_ms=RUN, fields={"foreach": tuple(range(40)), "max_parallel": 2}))
    cluster.submit(HOUR + MINUTE, Job("b", 8, 2))
    cluster.run(5 * HOUR + MINUTE)
    cluster.inject_fault(Random(0), ("restart",))
    queue = cluster.world.state.ready_queue
    (lane,) = [lane for lane in queue.lanes.values() if lane.project == "b"]
    assert queue.admitted_count - lane.stalled_at_count == 8  # two items at each of 2:00, 3:00, 4:00 and 5:00
