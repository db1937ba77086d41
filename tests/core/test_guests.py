"""Other tasks use the nodes that wait for a gang, and the gang stops only those that are safe to run again."""

from dataclasses import replace
from pathlib import Path
from random import Random

import pytest
from support import effort
from support.core.busy_cluster import Busy
from support.core.guarantee_worlds import DAY, HOUR, MINUTE, Job, Quotas, Reference, SharedCluster, ancestry, pool

from ffd.cli.viewing.why import text
from ffd.core import events as ev
from ffd.core.commands import Cancel, Restart, SetPriority, SetQuota
from ffd.core.policy import Policy
from ffd.core.scheduler import backfill
from ffd.core.spec import Checkpoint, Gang, Retry, Timeouts
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Behaviour
from ffd.views.why import explain
from ffd.views.workflows import event_page

RETRY = {"retry": Retry(max_count=1)}
GUEST_STOP = "stopped to give reserved nodes back to the gang that waited for them"
BEGIN = 20 * HOUR  # By then, the service is expected to run for five more hours.


def blocked_cluster(
    service_ms: int = 21 * HOUR, quotas: Quotas | None = None, policy: Policy | None = None
) -> tuple[SharedCluster, Job]:
    """Return four nodes at `BEGIN`, and the gang that waits for all of them behind a service without an estimate."""
    cluster = SharedCluster(pool(4), quotas or {}, policy, check=1, has_faults=True)
    cluster.submit(1, Job("apps", run_ms=service_ms))
    gang = cluster.submit(MINUTE, Job("llm", 8, 4, HOUR))
    for k in range(Policy().overtakes_count + 1):
        cluster.submit((k + 2) * MINUTE, Job("lab", run_ms=MINUTE // 2))
    cluster.run(BEGIN)
    return cluster, gang


def three_hours(project: str = "vision", gpus: int = 4, **fields: object) -> Job:
    return Job(project, gpus, run_ms=3 * HOUR - 1, declared_ms=3 * HOUR, **fields)


def workflow_of(cluster: SharedCluster, job: Job) -> int:
    [workflow] = [number for number, tag in cluster.world.tags.items() if tag is job]
    return workflow


def restart(cluster: SharedCluster, job: Job) -> None:
    workflow = workflow_of(cluster, job)
    [name] = cluster.world.state.workflows[workflow].tasks
    cluster.world.send(Restart(workflow=workflow, task=name))


def why(cluster: SharedCluster, job: Job) -> str:
    state = cluster.world.state
    workflow = workflow_of(cluster, job)
    [name] = state.workflows[workflow].tasks
    return " ".join(text(explain(state, workflow, name, 0, cluster.world.now_ms), is_whole=False).split())


@pytest.mark.parametrize("restarts", [False, True], ids=["one daemon", "daily restarts"])
def test_half_hour_jobs_run_beside_a_gang_that_waits_a_week_for_a_service(restarts: bool) -> None:
    cluster = SharedCluster(pool(4), {}, check=97, has_faults=restarts)
    service = cluster.submit(1, Job("apps", run_ms=7 * DAY))
    gang = cluster.submit(MINUTE, Job("llm", 8, 4, HOUR))
    finetune = Job("vision", 4, run_ms=30 * MINUTE, name="finetune")
    jobs = [cluster.submit((2 + 10 * k) * MINUTE, replace(finetune, starts=[], stops=[])) for k in range(400)]
    for day in range(1, 9):
        cluster.run(day * DAY)
        if restarts:
            cluster.inject_fault(Random(0), ("restart",))
    assert all(job.ended_ms and not job.stops for job in jobs)
    assert max(job.ended_ms for job in jobs) < 3 * DAY
    assert gang.starts == [service.ended_ms]


@pytest.mark.safety
@pytest.mark.parametrize("restarts", [False, True], ids=["one daemon", "restart"])
@pytest.mark.parametrize(
    ("fields", "quotas"),
    [
        pytest.param({"fields": RETRY}, {}, id="retry"),
        pytest.param({"fields": {"retry": Retry(window_ms=HOUR)}}, {}, id="retry window"),
        pytest.param({"grace_ms": 1_000}, {}, id="checkpoint"),
        pytest.param({}, {"speech": {"gpus": (8, None)}}, id="borrower"),
    ],
)
def test_gang_stops_a_guest_that_expects_to_run_again(fields: dict, quotas: Quotas, restarts: bool) -> None:
    cluster, gang = blocked_cluster(quotas=quotas)
    guest = cluster.submit(BEGIN, three_hours(**fields))
    cluster.run(BEGIN + 30 * MINUTE)
    if restarts:
        cluster.inject_fault(Random(0), ("restart",))
    cluster.run(2 * DAY)
    assert guest.stops == [(21 * HOUR + 1, GUEST_STOP)]
    assert gang.starts[0] <= 21 * HOUR + MINUTE and not gang.stops
    assert guest.starts == [BEGIN, gang.ended_ms] and guest.ended_ms


NOT_STOPPABLE = [
    pytest.param({}, {}, "all", "it has no `checkpoint`, and no `retry` without `causes`", id="nothing declared"),
    pytest.param(
        {"retry": Retry(1, causes=("oom",))}, {}, "all", "no `retry` without `causes`", id="retry with causes"
    ),
    pytest.param({**RETRY, "preemptible": False}, {}, "all", "it is not preemptible", id="not preemptible"),
    pytest.param(RETRY, {"vision": {"gpus": (8, None)}}, "all", "its nominal quota covers it", id="cover"),
    *[
        pytest.param(RETRY, {}, each, "scheduling.preempt forbids that", id=each)
        for each in ("checkpointed", "reclaim", "off")
    ],
]


@pytest.mark.safety
@pytest.mark.parametrize(("fields", "quotas", "preempt", "reason"), NOT_STOPPABLE)
def test_other_tasks_are_guests_only_if_very_short_and_are_never_stopped(
    fields: dict, quotas: Quotas, preempt: str, reason: str
) -> None:
    # With this patience, a job within its quota does not take the nodes by its own right.
    cluster, gang = blocked_cluster(BEGIN + 10 * MINUTE, quotas, Policy(preempt=preempt, patience_ms=2 * HOUR))
    long = cluster.submit(BEGIN, three_hours(fields=fields))
    short = cluster.submit(BEGIN, Job("vision", 4, run_ms=30 * MINUTE, declared_ms=31 * MINUTE, fields=fields))
    cluster.run(BEGIN + MINUTE)
    assert reason in why(cluster, long)
    cluster.run(2 * DAY)
    assert short.starts == [BEGIN] and not short.stops
    assert gang.starts[0] == short.ended_ms
    assert long.starts[0] >= gang.starts[0] and not long.stops


@pytest.mark.safety
@pytest.mark.parametrize("starvation_ms", [0, 6 * HOUR], ids=["reservation", "hold"])
@pytest.mark.parametrize("inherits", [False, True], ids=["own", "of a cancelled gang"])
@pytest.mark.parametrize("limit", ["timeout.queue", "timeout"])
def test_gang_with_a_time_limit_gets_only_guests_that_it_may_stop(
    limit: str, inherits: bool, starvation_ms: int
) -> None:
    cluster = Busy(4, starvation_ms=starvation_ms)
    cluster.start(1, "apps", BEGIN + 10 * MINUTE, gpu_count=1)
    first = cluster.start(4, "llm") if inherits else None
    gang = cluster.state.next_workflow
    cluster.by_workflow[gang] = Behaviour(run_ms=MINUTE)
    limit_ms = BEGIN + 20 * MINUTE
    timeouts = Timeouts(queue_ms=limit_ms if limit == "timeout.queue" else 0)
    train = task("t", resources=gpus(8), gang=Gang(4), timeouts=timeouts)
    cluster.send(submit(spec(train, timeout_ms=limit_ms if limit == "timeout" else 0), project="llm"))
    cluster.fill(Policy().overtakes_count + 1, run_ms=1, gpu_count=1)
    cluster.run(BEGIN)
    if first is not None:
        cluster.send(Cancel(workflow=first))

    half_hour = {"run_ms": 30 * MINUTE, "gpu_count": 4, "timeouts": Timeouts(run_ms=31 * MINUTE)}
    plain = cluster.start(retry=Retry(), **half_hour)
    stoppable = cluster.start(**half_hour)
    assert cluster.running([plain, stoppable]) == [stoppable]
    assert "add `retry` or `checkpoint` if it is safe to run twice" in str(cluster.why(plain).answer.actions)
    cluster.run(HOUR)
    assert cluster.final_states[gang][""] == "succeeded"


@pytest.mark.safety
def test_the_events_of_a_guest_name_no_task_of_another_project() -> None:
    cluster, _ = blocked_cluster()
    pages = []
    for kind in (ev.ItemAdmitted, ev.RecoveryStarted):
        cluster.world.on(kind, lambda at_ms, event: pages.append(event_page(1, 0, at_ms, event)))
    guest = cluster.submit(BEGIN, three_hours(fields=RETRY, name="mine"))
    cluster.run(BEGIN + MINUTE)
    restart(cluster, guest)
    cluster.run(BEGIN + 2 * MINUTE)
    assert len(pages) == 3 and pages[0].text.endswith("as a guest") and "job" not in repr(pages)


def test_why_names_the_reason_for_the_stop() -> None:
    cluster, _ = blocked_cluster()
    guest = cluster.submit(BEGIN, three_hours(fields=RETRY))
    cluster.run(21 * HOUR + MINUTE)
    assert "it was a guest on that gang's nodes" in why(cluster, guest)
    assert "stopped to give reserved nodes back" in (Path(__file__).parents[2] / "docs/reference/stops.md").read_text()


@pytest.mark.safety
def test_guest_that_has_gained_cover_is_not_stopped() -> None:
    cluster, gang = blocked_cluster()
    guest = cluster.submit(BEGIN, three_hours(fields=RETRY))
    cluster.run(BEGIN + MINUTE)
    cluster.world.send(SetQuota(tenant="vision", changes={"gpus": {"nominal": 4_000}}))
    cluster.run(2 * DAY)
    assert guest.starts == [BEGIN] and not guest.stops
    assert gang.starts == [guest.ended_ms]


@pytest.mark.safety
def test_guest_is_an_ordinary_task_once_its_host_is_cancelled() -> None:
    cluster, _ = blocked_cluster()
    guest = cluster.submit(BEGIN, three_hours(fields=RETRY))
    cluster.run(BEGIN + MINUTE)
    cluster.world.send(Cancel(workflow=2))
    later = cluster.submit(BEGIN + 2 * MINUTE, Job("llm", 8, 4, HOUR))
    cluster.run(2 * DAY)
    assert not guest.stops and later.starts == [guest.ended_ms]


def test_task_without_an_estimate_starts_only_if_the_gang_may_stop_it() -> None:
    cluster, gang = blocked_cluster()
    plain = cluster.submit(BEGIN, Job("vision", run_ms=MINUTE))
    saving = cluster.submit(BEGIN, Job("vision", run_ms=9 * HOUR, grace_ms=1_000))
    cluster.run(2 * DAY)
    assert plain.starts == [gang.ended_ms] and saving.starts == [BEGIN, gang.ended_ms]
    assert saving.stops == [(21 * HOUR + 1, GUEST_STOP)] and gang.starts[0] <= 21 * HOUR + MINUTE


@pytest.mark.parametrize(("timeout_ms", "starts"), [(0, True), (HOUR, True), (5 * MINUTE, False)])
def test_task_without_an_estimate_waits_only_for_a_gang_that_is_about_to_start(timeout_ms: int, starts: bool) -> None:
    cluster = Busy(4, overtakes_count=0)
    cluster.start(1, "apps", gpu_count=1, timeouts=Timeouts(run_ms=timeout_ms))
    cluster.start(4, "llm")
    job = cluster.start(gpu_count=1)
    assert bool(cluster.running([job])) == starts


@pytest.mark.safety
@pytest.mark.parametrize("restarts", [False, True], ids=["one daemon", "restart"])
@pytest.mark.parametrize("guest_ms", [0, 29 * MINUTE], ids=["no estimate", "nearly done"])
def test_guest_does_not_use_up_the_queue_timeout_of_its_gang(guest_ms: int, restarts: bool) -> None:
    cluster = Busy(4, overtakes_count=0)
    cluster.start(1, "apps", BEGIN + 20 * MINUTE, gpu_count=1)
    gang = cluster.start(4, "llm", MINUTE, timeouts=Timeouts(queue_ms=BEGIN + 22 * MINUTE))
    cluster.run(BEGIN)
    slow = Behaviour(run_ms=DAY, stop_ms=14 * MINUTE)
    guest = cluster.start(
        behavior=slow, checkpoint=Checkpoint(grace_ms=15 * MINUTE), timeouts=Timeouts(run_ms=guest_ms)
    )
    cluster.run(21 * MINUTE)
    assert cluster.preempted() == [guest]
    if restarts:
        cluster.restart()
    cluster.run(HOUR)
    assert cluster.final_states[gang][""] == "succeeded"


def test_starting_guests_simulates_the_end_of_as_few_tasks_as_backfill(monkeypatch: pytest.MonkeyPatch) -> None:
    simulated = []
    allocation_of = backfill.allocation_of
    monkeypatch.setattr(backfill, "allocation_of", lambda *args: simulated.append(args) or allocation_of(*args))
    if not backfill.__file__.endswith(".py"):
        pytest.skip("the compiled core ignores the patch")

    def count_per_start(nodes_count: int, service_timeout_ms: int) -> float:
        cluster = Busy(nodes_count, overtakes_count=0)
        cluster.start(1, "apps", gpu_count=1, timeouts=Timeouts(run_ms=service_timeout_ms))
        cluster.start(nodes_count, "llm")
        cluster.run(5 * HOUR)
        simulated.clear()
        tasks_count = 8 * nodes_count - 1
        cluster.start(gpu_count=1, foreach=tuple(range(tasks_count)), timeouts=Timeouts(run_ms=20 * MINUTE))
        assert len(cluster.state.allocations.guest_nodes) == (0 if service_timeout_ms else tasks_count)
        assert len(cluster.state.allocations) == tasks_count + 1
        return len(simulated) / tasks_count

    as_backfill = count_per_start(32, 60 * HOUR)
    guests_per_node = 8
    assert 0 < count_per_start(32, 0) <= as_backfill + guests_per_node


def test_task_starts_without_any_input_once_the_blocker_is_old_enough() -> None:
    cluster, _ = blocked_cluster(7 * DAY)
    plain = cluster.submit(BEGIN, Job("vision", run_ms=MINUTE, declared_ms=HOUR))
    stoppable = cluster.submit(BEGIN, Job("vision", run_ms=MINUTE, declared_ms=6 * HOUR, fields=RETRY))
    cluster.run(2 * DAY)
    assert stoppable.starts == [24 * HOUR + 1] and plain.starts == [32 * HOUR + 1]


@pytest.mark.parametrize("quotas", [{}, {"a": {"gpus": (8, None)}}], ids=["same project", "other project has cover"])
def test_similar_task_that_cannot_be_a_guest_does_not_block_one_that_can(quotas: Quotas) -> None:
    cluster, _ = blocked_cluster(quotas=quotas)
    first = cluster.submit(BEGIN, three_hours("a", fields=RETRY if quotas else {}))
    second = cluster.submit(BEGIN + 1, three_hours("b" if quotas else "a", fields=RETRY))
    cluster.run(BEGIN + MINUTE)
    assert not first.starts and second.starts == [BEGIN + 1]


def test_long_task_cannot_stop_the_guests_of_another_gang() -> None:
    cluster, gang = blocked_cluster()
    guests = [cluster.submit(BEGIN, three_hours(gpus=8, fields=RETRY)) for _ in range(3)]
    long = cluster.submit(BEGIN + 1, Job("speech", 8, declared_ms=31 * DAY))
    cluster.run(2 * DAY)
    assert {guest.stops[0][0] for guest in guests} == {gang.starts[0]} and long.starts[0] > gang.starts[0]


def test_gang_stops_more_guests_than_victims_count() -> None:
    cluster, gang = blocked_cluster(policy=Policy(victims_count=2))
    guests = [cluster.submit(BEGIN, three_hours(gpus=1, fields=RETRY)) for _ in range(31)]
    cluster.run(DAY)
    assert all(guest.starts[0] == BEGIN for guest in guests) and gang.starts == [21 * HOUR + 1]


def test_guests_hold_back_no_task_without_gpus() -> None:
    cluster, _ = blocked_cluster()
    for _ in range(31):
        cluster.submit(BEGIN, three_hours(gpus=1, fields=RETRY))
    job = cluster.submit(BEGIN + 1, Job("etl", 0, cpus=4))
    cluster.run(BEGIN + MINUTE)
    assert job.starts == [BEGIN + 1]


def test_guest_leaves_its_host_enough_quota() -> None:
    cluster, gang = blocked_cluster(quotas={"llm": {"gpus": (0, 32)}}, policy=Policy(starvation_ms=0))
    job = cluster.submit(BEGIN, three_hours("llm", fields=RETRY))
    cluster.run(BEGIN)
    assert "quota that the other gang needs" in why(cluster, job)
    cluster.run(2 * DAY)
    assert job.starts == [gang.ended_ms]


@pytest.mark.parametrize("starvation_ms", [0, 6 * HOUR], ids=["reservation", "hold"])
def test_guests_start_beside_a_service_that_overtook_the_gang(starvation_ms: int) -> None:
    cluster = SharedCluster(pool(4), {}, Policy(starvation_ms=starvation_ms), check=1)
    cluster.submit(1, Job("lab", run_ms=HOUR))
    cluster.submit(MINUTE, Job("llm", 8, 4, HOUR))
    cluster.submit(2 * MINUTE, Job("apps"))
    for k in range(Policy().overtakes_count + 1):
        cluster.submit((k + 3) * MINUTE, Job("lab", run_ms=MINUTE // 2))
    job = cluster.submit(BEGIN, Job("vision", run_ms=MINUTE, declared_ms=30 * MINUTE))
    cluster.run(DAY)
    assert job.starts == [BEGIN]


@pytest.mark.parametrize("starvation_ms", [0, 6 * HOUR], ids=["reservation", "hold"])
def test_guests_start_beside_a_guest_that_overruns_and_cannot_be_stopped(starvation_ms: int) -> None:
    cluster, gang = blocked_cluster(policy=Policy(starvation_ms=starvation_ms))
    cluster.submit(BEGIN, Job("lab", 0, run_ms=2 * MINUTE, name="train"))  # This trial run gives the estimate.
    overrun = cluster.submit(BEGIN + 10 * MINUTE, Job("lab", run_ms=3 * DAY, name="train"))
    job = cluster.submit(2 * DAY, three_hours(fields=RETRY))
    cluster.run(5 * DAY)
    assert overrun.starts == [BEGIN + 10 * MINUTE] and not overrun.stops
    assert job.starts == [2 * DAY]
    assert gang.starts == [overrun.ended_ms]


@pytest.mark.parametrize("replicas", [1, 2])
def test_guest_stays_a_guest_when_it_restarts_on_its_nodes(replicas: int) -> None:
    cluster, gang = blocked_cluster()
    guest = cluster.submit(BEGIN, three_hours(gpus=8, replicas=replicas, fields=RETRY))
    cluster.run(BEGIN + 30 * MINUTE)
    restart(cluster, guest)
    cluster.run(BEGIN + 40 * MINUTE)
    cluster.inject_fault(Random(0), ("restart",))
    cluster.run(2 * DAY)
    assert guest.stops[-1][1] == GUEST_STOP
    assert gang.starts[0] <= 21 * HOUR + MINUTE


def test_blocker_keeps_its_age_when_it_restarts_on_its_nodes() -> None:
    cluster, _ = blocked_cluster(7 * DAY)
    cluster.run(2 * DAY)
    restart(cluster, cluster.jobs[0])
    job = cluster.submit(2 * DAY + 3 * HOUR, Job("vision", run_ms=MINUTE, declared_ms=30 * MINUTE))
    cluster.run(3 * DAY)
    assert job.starts == [2 * DAY + 3 * HOUR]


def test_gang_without_a_hold_spares_a_guest_that_would_preempt_it_in_return() -> None:
    cluster, gang = blocked_cluster(policy=Policy(starvation_ms=0))
    guest = cluster.submit(BEGIN, three_hours("llm", fields=RETRY))
    cluster.run(BEGIN + MINUTE)
    cluster.world.send(SetPriority(workflow=workflow_of(cluster, guest), priority=550))
    cluster.run(2 * DAY)
    assert not guest.stops and not gang.stops


def test_why_says_what_lets_a_task_start_and_its_advice_works() -> None:
    cluster, _ = blocked_cluster()
    plain = cluster.submit(BEGIN, Job("vision"))
    declared = cluster.submit(BEGIN, Job("vision", declared_ms=DAY, fields=RETRY))
    cluster.run(BEGIN + 1)
    assert "add `retry` or `checkpoint` if it is safe to run twice" in why(cluster, plain)
    assert "3h59m" not in why(cluster, plain)
    assert "a timeout.run of 29m or less would also let it start" in why(cluster, plain)
    assert "a timeout.run of 3h59m or less lets it use the idle nodes now" in why(cluster, declared)
    advised = [
        Job("vision", declared_ms=30 * MINUTE),
        Job("vision", declared_ms=4 * HOUR, fields=RETRY),
        Job("vision", fields=RETRY),
    ]
    for job in advised:
        cluster.submit(BEGIN + 2, job)
    cluster.run(BEGIN + 2)
    assert all(job.starts for job in advised)


# ----------------------------------------------------------------------------------------------------------- properties

STARVATION = Policy().starvation_ms
RUN = 8 * HOUR  # the longest run time in a random cluster


def random_job(rng: Random, project: str) -> Job:
    """Build a job whose name gives it an estimate of minutes, although a tenth of such jobs run for hours."""
    fields = rng.choice(({}, RETRY, RETRY, {"retry": Retry(1, causes=("oom",))}, {**RETRY, "preemptible": False}))
    job = Job(project, rng.choice((1, 2, 4, 8)), fields=fields, grace_ms=rng.choice((0, 0, 0, MINUTE)))
    job.priority = rng.choice((500, 500, 550))
    job.run_ms = rng.randint(MINUTE, 4 * MINUTE)
    if rng.random() < 0.5:
        job.name = f"short{len(fields)}"
    else:
        job.declared_ms = rng.choice((5 * MINUTE, 30 * MINUTE, HOUR))
        job.run_ms = job.declared_ms - 1
    if job.name and rng.random() < 0.1:
        job.run_ms = rng.randint(HOUR, RUN)
    return job


def may_be_stopped(cluster: SharedCluster, job: Job) -> bool:
    """Apply the manual's rule for stopping a guest to a running job, without the scheduler's code."""
    reference = Reference(cluster)
    depths = range(len(ancestry(job.project)))
    has_cover = any(reference.guarantee(job, job.usage(), depth, is_pending=False) for depth in depths)
    retry = job.fields.get("retry")
    declares = job.grace_ms or (retry is not None and not retry.causes)
    borrows = any(tenant not in ancestry(job.project) for tenant in cluster.quotas)
    is_allowed = cluster.world.state.policy.preempt in ("own", "all") and job.fields.get("preemptible", True)
    return bool(is_allowed and not has_cover and (declares or borrows))


def check_random_cluster(seed: int) -> tuple[int, int]:
    """Run a stream of short jobs beside large gangs, and return how many were guests and how many were stopped."""
    rng = Random(seed)
    nodes_count = rng.choice((2, 4, 6))
    quotas: Quotas = rng.choice(({}, {}, {"owner": {"gpus": (8, None)}}, {"a": {"gpus": (4, None)}}))
    policy = Policy(preempt=rng.choice(("own", "own", "all", "checkpointed", "off")))
    cluster = SharedCluster(pool(nodes_count), quotas, policy, check=13, has_faults=True)
    for _ in range(rng.randint(1, 2)):
        cluster.submit(1, Job("apps", rng.choice((1, 8)), run_ms=rng.randint(RUN // 2, RUN)))
    gangs = [Job(rng.choice(("llm", "b")), 8, rng.randint(nodes_count - 1, nodes_count), HOUR) for _ in range(2)]
    gangs = [cluster.submit(HOUR, gang) for gang in gangs[: rng.randint(1, 2)]]
    until_ms = HOUR + len(gangs) * (STARVATION + 3 * RUN)
    for at_ms in range(MINUTE, until_ms, 12 * MINUTE):
        cluster.submit(at_ms, random_job(rng, rng.choice(("a", "b", "c"))))

    guests = {}
    stops = set()
    host_requests = {}  # A host can end before its guest is stopped.

    def admitted(at_ms: int, event: ev.ItemAdmitted) -> None:
        if event.guest is not None:
            guests[event.attempt] = event.guest
            hosts = [cluster.world.tags[host.workflow] for host in event.guest.hosts]
            host_requests[event.attempt] = {(host.gpus, host.replicas) for host in hosts}

    def stopping(at_ms: int, event: ev.AttemptStopping) -> None:
        if event.cause.reason != "guest":
            return
        job = cluster.world.tags[event.attempt.workflow]
        assert guests[event.attempt].is_stoppable and may_be_stopped(cluster, job), f"seed {seed}: stopped {job}"
        # Equal gangs share their guests, so the gang that started after an earlier stop need not be the host.
        hosts = guests[event.attempt].hosts
        requests = host_requests[event.attempt]
        starts_count = sum(len(each.starts) for each in cluster.jobs if (each.gpus, each.replicas) in requests)
        stop = event.attempt.workflow, hosts, starts_count
        assert stop not in stops, f"seed {seed}: the same gang stopped {job} twice"
        stops.add(stop)

    cluster.world.on(ev.ItemAdmitted, admitted)
    cluster.world.on(ev.AttemptStopping, stopping)
    for at_ms in sorted(rng.sample(range(HOUR, until_ms), 2)):
        cluster.run(at_ms)
        cluster.inject_fault(rng, ("restart",))
    cluster.run(until_ms + 20 * DAY)  # `run` fails if the scheduler loops.

    assert all(job.ended_ms for job in cluster.jobs), f"seed {seed}: a job never ended"
    if "a" not in quotas:  # Work within its nominal quota goes before a gang that borrows.
        assert all(gang.starts[0] <= until_ms for gang in gangs), f"seed {seed}: a gang starved"
    return len(guests), len(stops)


@pytest.mark.safety
@pytest.mark.scaled
def test_guests_are_stopped_only_by_the_rule_cause_no_loop_and_starve_no_gang() -> None:
    # In the last two seeds, each of two equal gangs stops the same guest.
    counts = [check_random_cluster(seed) for seed in effort.seeds((*range(16), 1503414, 9079141), fresh=150, quick=3)]
    assert sum(guests for guests, _ in counts) and sum(stops for _, stops in counts)
