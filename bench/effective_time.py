"""Model the effective training time of a large gang under published mixes of incidents, for `bench goodput`.

Effective time is the training that is kept, divided by the wall time. The real core runs on a virtual clock, and
another project always has one-node jobs pending. The program, the incidents and the engineer on call are a model:

    lost      a node disappears
    gpu       a rank exits with an ordinary error, and so does every later program on its node
    link      the gang stalls until a random rank times out, and again whenever it has that node
    crash     a rank exits once
    stall     a collective times out once
    hang      the gang goes silent
    outage    shared storage fails, and until it is back, rank 0 and the other jobs exit at each start
    slow      a node slows the gang down, until the engineer finds and drains it
    nan       the gang runs on uselessly, until the engineer restarts it
    change    the owner restarts the gang
    drain     a node is drained for maintenance

An incident that falls due while the gang is not training is dropped. The other jobs begin at random ages, so that they
do not end in waves.

`report_outage` makes one storage outage the only incident, and measures the time from its end to the next step.

The model assumes that:

* An unplanned incident happens every 7.9 hours. Half of the GPU errors persist, a repair takes 12 hours, and a storage
  outage lasts 30 minutes. It fails the other jobs that start during it, but not those that already run.
* The program takes 5 minutes to start, and saves every 30 minutes and when it is stopped. Saves cost 0.5% of its time.
* After an hour without a step, the engineer drains the broken nodes or runs `ffd restart`, and starts a failed run
  again from its checkpoint.
* The gang has `checkpoint`, no `retry`, and a `timeout.idle` of 10 minutes unless the row says "only `checkpoint`".
* Health checks, which ffd does not supply, cordon 70% of the broken nodes at once.
* The check at each start takes a minute, and finds 90% of the broken nodes.
* The other jobs take a median of 3 hours and at most a day, and long jobs a median of 24 hours and at most eight days.
* The other jobs are separate workflows without `retry`, which six users submit in random order. On a broken node or
  in an outage, they fail after two minutes.
"""

import math
from collections import Counter
from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from random import Random
from statistics import fmean
from typing import Any, NamedTuple

from bench.table import show, verdict
from ffd.core import effects
from ffd.core.commands import Cordon, Drain, Restart, SetQuota, Uncordon
from ffd.core.model import AttemptId, Node, Timer
from ffd.core.policy import Policy
from ffd.core.reports import CheckpointFound, InventoryReported, Poke, ReplicaExited, ReplicaStarted, TimerFired
from ffd.core.spec import IMPLIED_RETRY, Checkpoint, Gang, Timeouts
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.simulate.engine import UNBOUNDED
from ffd.testing.builders import gpus, spec, submit, task

MINUTE_MS, HOUR_MS, DAY_MS = 60_000, 3_600_000, 86_400_000
# Table 1 of arXiv 2509.16293 in percent, and table 5 of arXiv 2407.21783 in incidents. The kinds are model-labelled.
# They assume that half of the GPU errors persist, and that half of ByteRobust's hangs never time out.
MIXES: dict[str, dict[str, float]] = {
    "ByteRobust": {"lost": 0.4, "gpu": 18.5, "link": 2.9, "crash": 40.6, "stall": 5, "hang": 4.9, "outage": 9.3,
                   "slow": 0.8, "nan": 0.3, "change": 17.3},
    "Llama 3": {"lost": 48, "gpu": 128, "link": 42, "crash": 182, "stall": 7, "slow": 6, "nan": 6, "drain": 47},
}  # fmt: skip
FIRST_SEED = 101
UNPLANNED_EVERY_MS = 7.9 * HOUR_MS
START_MS = 5 * MINUTE_MS  # from a launch to the first step
FAILED_START_MS = 2 * MINUTE_MS  # from a launch to the first use of the GPUs, the network and the storage
TIMEOUT_MS = 10 * MINUTE_MS  # of a collective, and `timeout.idle`
OUTAGE_MS = 30 * MINUTE_MS
REPAIR_MS = 12 * HOUR_MS
CALL_AFTER_MS = HOUR_MS  # After this long without a step, the engineer does the right thing.
SLOW_NODE_COST_MS = 24 * MINUTE_MS  # a tenth of four hours
SAVE_COST = 0.005  # the share of the training time that checkpoints take
HEALTH_CHECK_RECALL = 0.7  # the share of broken nodes that health checks cordon at once
START_CHECK_MS = MINUTE_MS
START_CHECK_RECALL = 0.9  # the share of broken nodes that fail the check at each start; the others always pass it
START_CHECK_MESSAGE = "node check failed"
# The causes of lost time.
WAITING = "waiting for nodes or a retry"
UNSAVED = "work since the last checkpoint"
FAILED_STARTS = "starts that fail"
STARTS = "the program's start"
OTHER = "detection, saves and slow nodes"
LOSSES = (WAITING, UNSAVED, FAILED_STARTS, STARTS, OTHER)
TRAINING = "training"
MAX_PREEMPTIONS, MAX_CALLS = 100, 6  # the monthly targets with a quota and health checks


class Setup(NamedTuple):
    name: str
    target: float  # percent, or 0 for a baseline without a target
    is_operated: bool = False  # a quota and health checks
    recovery_preemption: str = "off"
    has_start_check: bool = False
    save_ms: int = 30 * MINUTE_MS
    node_count: int = 160
    gang_nodes: int = 128
    job_median_hours: int = 3  # of the other jobs, whose durations are lognormal
    job_max_hours: int = 24
    user_count: int = 6  # who submit the other jobs
    has_quota: bool = False  # only the gang's project has a nominal quota
    seed_count: int = 6
    worst_target: float = 0  # percent, for the worst seed
    has_idle_timeout: bool = True
    first_seed: int = FIRST_SEED


class Outage(NamedTuple):
    name: str
    start_ms: int
    duration_ms: int


OPERATED = Setup("a quota and health checks", 93, is_operated=True, recovery_preemption="quota")
LONG_JOBS = Setup("no operator settings, beside long jobs", 0, job_median_hours=24, job_max_hours=8 * 24)
PREEMPTING = LONG_JOBS._replace(name="recovery_preemption=all, beside long jobs", target=91, recovery_preemption="all")
CHECKED = PREEMPTING._replace(
    name="the same, with a check at each start and a checkpoint every five minutes",
    target=95,
    has_start_check=True,
    save_ms=5 * MINUTE_MS,
)
GUIDE = CHECKED._replace(name="all four steps of the long-runs guide", has_quota=True, seed_count=20, worst_target=94)
SETUPS = (
    Setup("no operator settings", 91),
    OPERATED,
    OPERATED._replace(name="the same, with a checkpoint every five minutes", target=96, save_ms=5 * MINUTE_MS),
    LONG_JOBS,
    PREEMPTING,
    CHECKED,
    GUIDE,
    LONG_JOBS._replace(name="only `checkpoint`, beside long jobs", target=84, has_idle_timeout=False, first_seed=201),
)
OUTAGES = (
    Outage("30 minutes, from minute 23", 23 * MINUTE_MS, OUTAGE_MS),  # longer than the gang has trained
    Outage("8 hours, after two days", 2 * DAY_MS, 8 * HOUR_MS),  # longer than the window of the implied retry
)
OUTAGE_SEED_COUNT = 3
MAX_WAIT_MS = 30 * DAY_MS  # A longer wait after an outage counts as infinite.


class Result(NamedTuple):
    effective: float  # percent
    preemptions: float  # of other jobs, in 30 days
    calls: float  # in 30 days
    failed_jobs: float  # other jobs that failed on broken nodes or in outages, in 30 days
    lost: dict[str, float]  # percent of the wall time, by cause


class Cluster:
    """Runs the core, the nodes and the other project's jobs. `on_gang` gets the effects for the gang."""

    def __init__(self, setup: Setup, seed: int, on_gang: Callable[[Any], None]) -> None:
        policy = Policy(recovery_preemption=setup.recovery_preemption)
        self.state = State(UNBOUNDED, policy)
        self.failed_count = 0
        self.outage_until_ms = 0
        self.now_ms, self.preempted_count = 1, 0
        self.broken: dict[str, str] = {}  # node -> kind of incident
        self.replicas: dict[AttemptId, dict[int, str]] = {}  # the node of each running rank
        self.inputs: list[Any] = []
        self._timers: dict[Timer, effects.SetTimer] = {}  # the latest request for each timer
        job = spec(task("job", resources=gpus(8)), name="job")
        self._jobs = [submit(job, project="others", by=f"user{k}") for k in range(setup.user_count)]
        self._user_rng = Random(f"users {seed}")
        self._nodes = [Node(f"n{k:04}", "H100", 8) for k in range(setup.node_count)]
        self._agenda: list[tuple[int, int, Callable[[], None]]] = []
        self._setup = setup
        self._durations: dict[int, float] = {}
        self._order, self._rng, self._on_gang = count(), Random(-seed), on_gang
        self.report_nodes()
        shares = {"llm": setup.gang_nodes} if setup.has_quota or setup.is_operated else {}
        if setup.is_operated:
            shares["others"] = (setup.node_count - setup.gang_nodes) // 2
        for tenant, nodes in shares.items():
            self.send(SetQuota(tenant=tenant, changes={"gpus": {"nominal": nodes * 8_000, "borrow_max": None}}))

    def send(self, *inputs: Any) -> None:
        self.inputs += inputs

    def submit_jobs(self, job_count: int) -> None:
        self.send(*self._user_rng.choices(self._jobs, k=job_count))

    def after(self, delay_ms: float, action: Callable[..., None], *args: Any) -> None:
        heappush(self._agenda, (self.now_ms + max(0, round(delay_ms)), next(self._order), partial(action, *args)))

    def report_nodes(self) -> None:
        self.send(InventoryReported(tuple(node for node in self._nodes if self.broken.get(node.name) != "lost")))

    def repair(self, node: str) -> None:
        if self.broken.pop(node, "") == "lost":
            self.report_nodes()
        self.send(Uncordon(nodes=(node,)))

    def exit(self, attempt: AttemptId, code: int, rank: int | None = None, kind: str = "", tail: str = "") -> None:
        """End one rank of an attempt, or all of them."""
        running = self.replicas[attempt]
        for each in [each for each in running if rank in (None, each)]:
            del running[each]
            self.send(ReplicaExited(attempt, each, code, kind=kind, tail=tail))

    def run(self, end_ms: int) -> None:
        while True:
            while self.inputs:
                inputs, self.inputs = self.inputs, []
                for effect in step(self.state, inputs, self.now_ms, keeps_rows=False).effects:
                    self._execute(effect)
            if not self._agenda or self._agenda[0][0] > end_ms:
                self.now_ms = end_ms
                return
            self.now_ms, _, action = heappop(self._agenda)
            action()

    def _fire(self, request: effects.SetTimer) -> None:
        """Report a timer, unless a later request has replaced it, as in the daemon."""
        if self._timers.get(request.timer) is request:
            del self._timers[request.timer]
            self.send(TimerFired(request.timer))

    def _execute(self, effect: Any) -> None:
        match effect:
            case effects.Launch(attempt=attempt, places=places):
                self.replicas[attempt] = {rank: place.node for rank, place in enumerate(places)}
                self.send(*(ReplicaStarted(attempt, rank) for rank in range(len(places))))
                (self._start_job if attempt.task == "job" else self._on_gang)(effect)
            case effects.Stop(attempt=attempt) if attempt.task == "job":
                self.preempted_count += effect.reason == "preempted"
                self.after(5_000, self.exit, attempt, 143)
            case effects.Stop() | effects.SetTimer(timer=Timer(kind="idle")):
                self._on_gang(effect)
            case effects.SetTimer(timer=timer) if timer.kind != "start":  # Replicas start at once.
                self._timers[timer] = effect
                self.after(effect.at_ms - self.now_ms, self._fire, effect)
            case effects.Again():
                self.send(Poke())

    def _start_job(self, launch: effects.Launch) -> None:
        attempt = launch.attempt
        if attempt.attempt == 1:
            is_initial = self.now_ms < MINUTE_MS
            self._durations[attempt.workflow] = self._remaining_ms() if is_initial else self._duration_ms()
            self.submit_jobs(1)
        if self.broken.get(launch.places[0].node) == "gpu" or self.now_ms < self.outage_until_ms:
            self.failed_count += 1
            self.after(FAILED_START_MS, self.exit, attempt, 1)
        else:
            self.after(self._durations[attempt.workflow], self.exit, attempt, 0)

    def _duration_ms(self) -> float:
        hours = self._rng.lognormvariate(math.log(self._setup.job_median_hours), 1)
        return min(self._setup.job_max_hours, hours) * HOUR_MS

    def _remaining_ms(self) -> float:
        """Draw the time left of a job that is found running. A longer job is more likely to be found."""
        durations = [self._duration_ms() for _ in range(100)]
        return self._rng.choices(durations, weights=durations)[0] * self._rng.random()


class Training:
    """Models the training program, its incidents and the engineer."""

    def __init__(self, setup: Setup, seed: int) -> None:
        self.setup, self.cluster, self._rng = setup, Cluster(setup, seed, self._execute), Random(f"ranks {seed}")
        self.kept_ms = self.call_count = 0
        self.attempt: AttemptId | None = None  # None once it is asked to stop
        self.training_since_ms = 0  # 0 while it makes no steps
        self._silent_from_ms: float = 0
        self._is_stuck = False
        self._resumed_count = 0
        self._fails_check: dict[str, bool] = {}  # for each node, as of its last incident
        self._check_rng = Random(f"checks {seed}")
        self._spent_ms: Counter[str] = Counter()  # by activity
        self._activity = WAITING
        self._activity_since_ms = 0
        self._submit()
        self.cluster.after(1, self.cluster.submit_jobs, setup.node_count)

    def _begin(self, activity: str) -> None:
        """Charge the time since the last call to the current activity, and begin another."""
        self._spent_ms[self._activity] += self.cluster.now_ms - self._activity_since_ms
        self._activity = activity
        self._activity_since_ms = self.cluster.now_ms

    def _submit(self) -> None:
        timeouts = Timeouts(idle_ms=TIMEOUT_MS) if self.setup.has_idle_timeout else Timeouts()
        fields = {"checkpoint": Checkpoint(), "retry": IMPLIED_RETRY, "timeouts": timeouts}
        train = task("train", resources=gpus(8), gang=Gang(self.setup.gang_nodes), **fields)
        self.workflow = self.cluster.state.next_workflow
        self.cluster.send(submit(spec(train, name="train"), project="llm"))

    def run(self, end_ms: int) -> Result:
        cluster = self.cluster
        cluster.run(end_ms)
        self._halt(saves=True)
        months = end_ms / (30 * DAY_MS)
        effective = 100 * self.kept_ms / end_ms * (1 - SAVE_COST)
        self._begin(OTHER)
        lost = {cause: 100 * self._spent_ms[cause] / end_ms for cause in LOSSES if cause != OTHER}
        lost[OTHER] = 100 - effective - sum(lost.values())
        return Result(
            effective=effective,
            preemptions=cluster.preempted_count / months,
            calls=self.call_count / months,
            failed_jobs=cluster.failed_count / months,
            lost=lost,
        )

    def _execute(self, effect: effects.Launch | effects.Stop | effects.SetTimer) -> None:
        cluster = self.cluster
        if isinstance(effect, effects.Launch):
            self._start(effect.attempt)
        elif isinstance(effect, effects.SetTimer):
            cluster.after(effect.at_ms - cluster.now_ms, self._check_idle, effect.timer)
        else:
            self._halt(saves=True)
            self._begin(WAITING)
            self.attempt = None
            cluster.after(20_000, cluster.exit, effect.attempt, 143)

    def _check_idle(self, timer: Timer) -> None:
        self.cluster.send(TimerFired(timer, int(min(self.cluster.now_ms, self._silent_from_ms))))

    def _start(self, attempt: AttemptId) -> None:
        cluster = self.cluster
        check_ms = START_CHECK_MS if self.setup.has_start_check else 0
        failed_start_ms = check_ms + FAILED_START_MS
        self.attempt, self._is_stuck, self._silent_from_ms = attempt, False, cluster.now_ms + failed_start_ms
        faults = {cluster.broken.get(node): rank for rank, node in cluster.replicas[attempt].items()}
        found = [rank for rank, node in cluster.replicas[attempt].items() if self._is_found_by_check(node)]
        self._begin(FAILED_STARTS)
        if found:
            cluster.after(check_ms, cluster.exit, attempt, 1, found[0], "", START_CHECK_MESSAGE)
        elif "gpu" in faults or cluster.now_ms < cluster.outage_until_ms:
            cluster.after(failed_start_ms, cluster.exit, attempt, 1, faults.get("gpu", 0))
        elif "link" in faults:
            cluster.after(failed_start_ms + TIMEOUT_MS, cluster.exit, attempt, 1, self._any_rank())
        else:
            self._begin(STARTS)
            cluster.after(check_ms + START_MS, self._train, attempt)

    def _is_found_by_check(self, node: str) -> bool:
        is_broken = self.cluster.broken.get(node) in ("gpu", "link")
        return self.setup.has_start_check and is_broken and self._fails_check[node]

    def _any_rank(self) -> int:
        return self._rng.randrange(self.setup.gang_nodes)

    def _train(self, attempt: AttemptId) -> None:
        if attempt == self.attempt:
            self.training_since_ms, self._silent_from_ms = self.cluster.now_ms, math.inf
            self._begin(TRAINING)
            self._resumed_count += 1
            self.cluster.after(self.setup.save_ms, self._save, attempt)

    def _save(self, attempt: AttemptId) -> None:
        cluster, age_ms = self.cluster, self.cluster.state.policy.progress_ms
        if attempt == self.attempt and self.training_since_ms:
            cluster.after(age_ms, cluster.send, CheckpointFound(attempt, age_ms))
            cluster.after(self.setup.save_ms, self._save, attempt)

    def _halt(self, *, saves: bool) -> None:
        if self.training_since_ms:
            trained_ms = self.cluster.now_ms - self.training_since_ms
            unsaved_ms = 0 if saves else trained_ms % self.setup.save_ms
            self.kept_ms += trained_ms - unsaved_ms
            self._spent_ms[UNSAVED] += unsaved_ms
            self._begin(OTHER)
            self.training_since_ms, self._silent_from_ms = 0, self.cluster.now_ms
            self.cluster.after(CALL_AFTER_MS, self._call_engineer, self._resumed_count)

    def incident(self, kind: str, rank: int, is_detected: bool, outage_ms: int = OUTAGE_MS) -> None:
        cluster, attempt = self.cluster, self.attempt
        if attempt is None or not self.training_since_ms:
            return
        node = cluster.replicas[attempt][rank]
        if kind in ("lost", "gpu", "link", "slow", "drain"):
            cluster.broken[node] = kind
            self._fails_check[node] = self._check_rng.random() < START_CHECK_RECALL
            cluster.after(REPAIR_MS, cluster.repair, node)
        if kind in ("gpu", "link") and is_detected:
            cluster.send(Cordon(nodes=(node,)))
        if kind not in ("slow", "drain", "change"):
            self._halt(saves=False)
        match kind:
            case "gpu" | "crash" | "outage":
                cluster.outage_until_ms = cluster.now_ms + outage_ms * (kind == "outage")
                cluster.exit(attempt, 1, rank)
            case "link" | "stall":
                cluster.after(TIMEOUT_MS, cluster.exit, attempt, 1, self._any_rank())
            case "lost":
                cluster.report_nodes()
                cluster.after(70_000, cluster.exit, attempt, 1, rank, "node-lost")
            case "nan":
                self._is_stuck, self._silent_from_ms = True, math.inf
            case "hang":
                self._is_stuck = True
            case "change":
                cluster.send(Restart(workflow=self.workflow, task="train"))
            case "slow" | "drain":
                self.kept_ms -= SLOW_NODE_COST_MS * (kind == "slow")
                self.call_count += kind == "slow"
                cluster.send(Drain(nodes=(node,)))

    def _call_engineer(self, resumed_count: int) -> None:
        """Drain the broken nodes and restart the gang, as far as needed. It counts as a call if there is such work."""
        cluster = self.cluster
        if resumed_count != self._resumed_count:
            return
        closed = cluster.state.capacity.closed
        if nodes := tuple(node for node, kind in cluster.broken.items() if kind != "lost" and node not in closed):
            cluster.send(Drain(nodes=nodes))
        if self.workflow not in cluster.state.workflows:
            self._submit()
        elif self._is_stuck and self.attempt is not None:
            cluster.send(Restart(workflow=self.workflow, task="train"))
        self.call_count += bool(cluster.inputs)
        cluster.after(CALL_AFTER_MS, self._call_engineer, resumed_count)


def simulate(setup: Setup, mix: dict[str, float], seed: int, end_ms: int) -> Result:
    training, rng, at_ms = Training(setup, seed), Random(seed), 0.0
    unplanned = 1 - (mix.get("change", 0) + mix.get("drain", 0)) / sum(mix.values())
    while (at_ms := at_ms + rng.expovariate(1 / (UNPLANNED_EVERY_MS * unplanned))) < end_ms:
        kind, rank = rng.choices(list(mix), list(mix.values()))[0], rng.randrange(setup.gang_nodes)
        is_detected = rng.random() < HEALTH_CHECK_RECALL and setup.is_operated
        training.cluster.after(at_ms, training.incident, kind, rank, is_detected)
    return training.run(end_ms)


def simulate_outage(setup: Setup, outage: Outage, seed: int) -> tuple[float, int, int]:
    """Return the minutes from the end of an outage to the gang's next step, the preemptions and the failed jobs."""
    training = Training(setup, seed)
    cluster = training.cluster
    end_ms = outage.start_ms + outage.duration_ms
    cluster.after(outage.start_ms, training.incident, "outage", 0, False, outage.duration_ms)
    cluster.run(end_ms)
    while not training.training_since_ms:
        if cluster.now_ms > end_ms + MAX_WAIT_MS:
            return math.inf, cluster.preempted_count, cluster.failed_count
        cluster.run(cluster.now_ms + HOUR_MS)
    return (training.training_since_ms - end_ms) / MINUTE_MS, cluster.preempted_count, cluster.failed_count


def report_outage(number: int, outage: Outage) -> None:
    print(f"{number}. The guide's set-up in a storage outage of {outage.name}; {OUTAGE_SEED_COUNT} seeds")
    seeds = range(FIRST_SEED, FIRST_SEED + OUTAGE_SEED_COUNT)
    labels = ("minutes from its end to the next step", "preemptions", "other jobs failed")
    rows = []
    for name, setup in (("without the quota", CHECKED), ("with the quota", GUIDE)):
        columns = zip(*(simulate_outage(setup, outage, seed) for seed in seeds), strict=True)
        for label, values in zip(labels, columns, strict=True):
            rows.append((f"   {name}: {label}", f"{fmean(values):.0f}", f"{min(values):.0f} to {max(values):.0f}"))
    show(rows)


def report(number: int, setup: Setup, mix: str, days: float) -> None:
    seeds = range(setup.first_seed, setup.first_seed + setup.seed_count)
    results = [simulate(setup, MIXES[mix], seed, round(days * DAY_MS)) for seed in seeds]
    shares = [result.effective for result in results]
    outcome = verdict(fmean(shares), setup.target) if setup.target else "no target"
    print(f"{number}. {setup.gang_nodes} of {setup.node_count} nodes, {mix} mix, {setup.name}; {len(seeds)} seeds")
    rows = [("   effective time, %", f"{fmean(shares):.2f}", f"{min(shares):.1f} to {max(shares):.1f}  {outcome}")]
    if setup.worst_target:
        rows.append(("   the worst seed, %", f"{min(shares):.2f}", verdict(min(shares), setup.worst_target)))
    for cause in LOSSES:
        rows.append((f"   lost to {cause}, %", f"{fmean(result.lost[cause] for result in results):.2f}", ""))

    preemptions = fmean(result.preemptions for result in results)
    calls = fmean(result.calls for result in results)
    for label, value, limit in (("preemptions", preemptions, MAX_PREEMPTIONS), ("calls", calls, MAX_CALLS)):
        outcome = verdict(value, limit, less=True) if setup.is_operated else "no target"
        rows.append((f"   {label} a month", f"{value:.1f}", outcome))
    failed_jobs = fmean(result.failed_jobs for result in results)
    rows.append(("   other jobs failed a month", f"{failed_jobs:.0f}", "no target"))
    show(rows)
