"""What a priority may stop, how the command learns of it, and who may shorten the life of a run."""

from random import Random

import pytest
from support.effort import seeds

from ffd.core.commands import Cancel, Done, Restart, Retry, SetPriority, SetQuota, SetTtl
from ffd.core.events import AttemptStopping, subject_of
from ffd.core.policy import Policy
from ffd.core.spec_rules.scalars import NEVER_MS
from ffd.core.state.persistence import listing
from ffd.core.state.reload import load_ended
from ffd.core.workflow.retention_periods import effective_ms, own_period_ms
from ffd.display.workflow_tracker import WARNED, WorkflowTracker
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.public_events import public_event
from ffd.views.why import explain
from ffd.views.workflows import retry_preview

pytestmark = pytest.mark.safety

DAY_MS = 86_400_000
LONG = Behaviour(run_ms=DAY_MS)
CHECKPOINT = "checkpoint: {path: /out}"


def job(name: str, fields: str = "", gpus: int = 4, **options):
    return submit(from_yaml(f"tasks: {{main: {{run: a, resources: {{gpus: {gpus}}}, {fields}}}}}", name), **options)


@pytest.mark.parametrize("route", ["raise", "lower", "submit"])
@pytest.mark.parametrize(
    ("preempt", "fields", "is_stopped"),
    [("all", "", True), ("checkpointed", "", False), ("checkpointed", CHECKPOINT, True), ("off", CHECKPOINT, False)],
)
def test_a_command_names_exactly_the_preemptions_that_it_causes(route, preempt, fields, is_stopped) -> None:
    cluster = Cluster(nodes(gpu_count=4), {"main": LONG}, policy=Policy(preempt=preempt))
    cluster.send(job("train", fields))
    cluster.run(1_000)
    [accepted] = cluster.send(job("next", gpus=1, priority=600 if route == "submit" else 500))
    notices = accepted.warnings
    if route != "submit":
        change = SetPriority(workflow=2, priority=501) if route == "raise" else SetPriority(workflow=1, priority=499)
        notices += cluster.send(change)[0].preemptions
    cluster.run(DAY_MS // 2)
    assert bool(cluster.of(AttemptStopping)) == is_stopped
    victim = "train.1/main" if fields else "train.1/main (no `checkpoint`)"
    assert notices == ((f"preempted {victim} to make room for next.1",) if is_stopped else ())
    if preempt == "checkpointed" and not is_stopped:
        page = explain(cluster.state, 2, "main", 0, cluster.now_ms)
        assert any("priority stops only tasks that have a checkpoint" in check.detail for check in page.checks)
        assert any("scheduling.preempt" in line for line in page.answer.details)


@pytest.mark.parametrize("needs", ["[]", "[prepare]"])
def test_run_shows_a_preemption_once_also_for_a_later_task(needs: str) -> None:
    cluster = Cluster(nodes(gpu_count=4), {"main": LONG})
    cluster.send(job("train"))
    cluster.run(1_000)
    source = f"tasks: {{prepare: {{run: a}}, t: {{run: b, needs: {needs}, resources: {{gpus: 1}}}}}}"
    [accepted] = cluster.send(submit(from_yaml(source, "next"), priority=600))
    cluster.run(60_000)
    shown = list(accepted.warnings)
    tracker = WorkflowTracker("next.1", ())
    for index, (at_ms, event) in enumerate(cluster.event_log):  # The time stands in for the number of the commit.
        if subject_of(event).workflow == 2 and (
            public := public_event(at_ms, index, at_ms, event, "default", "next.1")
        ):
            shown += [change.detail for change in tracker.apply(public) if change.word == WARNED]
    assert shown == ["preempted train.1/main (no `checkpoint`) to make room for next.1"]


def test_a_notice_names_nothing_in_another_project() -> None:
    cluster = Cluster(nodes(gpu_count=4), {"main": LONG})
    cluster.send(SetQuota(tenant="owner", changes={"gpus": {"nominal": 4_000}}), job("secret", project="borrower"))
    cluster.run(1_000)
    [accepted] = cluster.send(job("mine", project="owner"))
    assert accepted.warnings == ("preempted 1 gang outside this project to make room for mine.1",)


@pytest.mark.scaled
@pytest.mark.parametrize("seed", seeds(range(20), fresh=0, quick=5))
def test_priority_never_stops_a_task_without_a_checkpoint_and_all_work_ends(seed: int) -> None:
    random = Random(seed)
    cluster = Cluster(nodes(gpu_count=4), {"main": Behaviour(run_ms=3_600_000)}, policy=Policy(preempt="checkpointed"))
    fields = [random.choice(["", CHECKPOINT]) for _ in range(8)]
    for index, each in enumerate(fields):
        cluster.send(job(f"job{index}", each, random.choice([1, 2, 4]), priority=random.randrange(1000)))
        cluster.send(SetPriority(workflow=random.randint(1, index + 1), priority=random.randrange(1000)))
        cluster.run(60_000)
    cluster.run()
    assert all(fields[event.attempt.workflow - 1] for event in cluster.of(AttemptStopping))
    assert {cluster.states(workflow)[""] for workflow in range(1, 9)} == {"succeeded"}


class Run:
    """A run of the user `owner`, on a daemon with these retention periods."""

    def __init__(self, ttl: str, success_ms: int = 30 * DAY_MS, failure_ms: int = 30 * DAY_MS) -> None:
        self.defaults = {"success_ms": success_ms, "failure_ms": failure_ms}
        self.cluster = Cluster(nodes(), {"t": LONG})
        self.cluster.send(submit(self.file(ttl), by="owner"))
        self.cluster.run(1_000)

    @staticmethod
    def file(ttl: str):
        return from_yaml(f"ttl: {ttl}\ntasks: {{t: {{run: a}}}}")

    @property
    def is_running(self) -> bool:
        return 1 in self.cluster.state.workflows

    @property
    def live(self):
        return load_ended(self.cluster.ledger.rows_of(1), self.cluster.limits).workflows[1]

    def periods(self) -> tuple[int, int]:
        live = self.cluster.state.workflows[1] if self.is_running else self.live
        success_ms = effective_ms(own_period_ms(live, "succeeded"), self.defaults["success_ms"])
        return success_ms, effective_ms(own_period_ms(live, "failed"), self.defaults["failure_ms"])

    def send(self, command):
        [answer] = self.cluster.send(command)
        self.cluster.run(1_000)
        return answer

    def set_ttl(self, by: str, ttl_ms: int):
        rows = None if self.is_running else self.cluster.ledger.rows_of(1)
        return self.send(SetTtl(workflow=1, by=by, ttl_ms=ttl_ms, may_shorten=by != "mate", rows=rows, **self.defaults))

    def update(self, by: str, ttl: str) -> tuple[str, ...]:
        """Restart or retry the run with a new file, and return the warnings about its ttl."""
        sender = {"workflow": 1, "by": by, "is_admin": by == "admin", **self.defaults}
        if self.is_running:
            warnings = self.send(Restart(task="t", spec=self.file(ttl), **sender)).warnings
        else:
            command = Retry(mended=self.file(ttl), may_lose=True, **sender)
            warnings = retry_preview(self.live, command).warnings
            assert isinstance(self.send(command), Done)
        return tuple(warning for warning in warnings if "ttl" in warning)


@pytest.mark.parametrize("ttl", ["0s", "1m"])
def test_a_teammates_file_keeps_a_run_that_never_expires(ttl: str) -> None:
    run = Run("never")
    run.send(Cancel(workflow=1))
    run.update("mate", ttl)
    run.update("owner", ttl)  # as `ffd retry --code` does
    assert run.periods() == (NEVER_MS, NEVER_MS)


def test_extending_a_failed_run_keeps_its_period_after_a_success() -> None:
    run = Run("{success: never, failure: 7d}")
    run.send(Cancel(workflow=1))
    assert isinstance(run.set_ttl("mate", 30 * DAY_MS), Done)
    assert listing(run.live).keep_ms == 30 * DAY_MS
    run.send(Retry(workflow=1, by="owner"))
    run.cluster.run()
    assert (run.live.row.state, listing(run.live).keep_ms) == ("succeeded", NEVER_MS)


@pytest.mark.scaled
@pytest.mark.parametrize("seed", seeds(range(40), fresh=0, quick=10))
def test_a_teammate_never_makes_a_run_expire_sooner(seed: int) -> None:
    """Compare a run with its twin, on which only the owner and an admin act."""
    random = Random(seed)
    lengths = ["0s", "1d", "10d", "50d", "never"]

    def ttl() -> str:
        return f"{{success: {random.choice(lengths)}, failure: {random.choice(lengths)}}}"

    first, defaults = ttl(), [random.choice([0, 5 * DAY_MS, 30 * DAY_MS]) for _ in range(2)]
    run, twin = Run(first, *defaults), Run(first, *defaults)
    for _ in range(12):
        by = random.choice(["mate", "mate", "mate", "owner", "admin"])
        targets = [run] if by == "mate" else [run, twin]
        before = run.periods()
        action = random.choice(["set", "update", "update", "cancel"])
        if action == "set":
            ttl_ms = random.choice([DAY_MS, 20 * DAY_MS, 40 * DAY_MS, NEVER_MS])
            answers = [each.set_ttl(by, ttl_ms) for each in targets]
            if by != "mate":
                assert run.periods() == (ttl_ms, ttl_ms)
            elif isinstance(answers[0], Done):
                assert min(run.periods()) >= ttl_ms
        elif action == "update":
            new = ttl()
            warnings, *_ = [each.update(by, new) for each in targets]
            is_shorter = any(after < old for after, old in zip(run.periods(), before, strict=True))
            assert is_shorter == any("instead of" in warning for warning in warnings)
        else:
            run.send(Cancel(workflow=1, by=by))
        if by == "mate":
            assert all(after >= old for after, old in zip(run.periods(), before, strict=True))
        assert all(ours >= theirs for ours, theirs in zip(run.periods(), twin.periods(), strict=True))
