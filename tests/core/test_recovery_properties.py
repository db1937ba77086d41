"""Test recovery holds in random histories in which many gangs fail, save and restart (invariants L6, L7 and L9)."""

import inspect
from collections import deque
from random import Random

import pytest
from msgspec.structs import replace
from support import effort

from ffd.core import events as ev
from ffd.core.commands import Cancel, Drain, Restart, Resume, SetPriority, SetQuota, Suspend, Uncordon
from ffd.core.model import Node
from ffd.core.policy import Policy
from ffd.core.reports import CheckpointFound, InventoryReported, Poke, ReplicaExited
from ffd.core.scheduler.cycle import Cycle
from ffd.core.scheduler.retry_placement import suspect_to_avoid
from ffd.core.spec import Checkpoint, Gang, Resources, Retry
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.testing.role_builders import with_roles
from ffd.views.cluster import queue_pages
from ffd.views.why import explain

MINUTE = 60_000
NODES = tuple(
    Node(
        f"n{k}",
        "H100" if k < 6 else "MI300X",
        4,
        cpu_millis=8_000,
        labels={"rack": f"r{k // 3}"},
        mig={"1g.10gb": 2} if k % 3 == 0 else {},
    )
    for k in range(8)
)
PROJECTS = ("org/a", "org/b", "c")
GANGS = (Gang(), Gang(), Gang(2), Gang(4), Gang(3, topology="same-rack"), Gang(3, topology="compact"),
         Gang(4, min_replicas=2, wait_ms=5 * MINUTE))  # fmt: skip
ROLES = (
    {"a": (2, gpus(4)), "b": (3, gpus(1))},
    {"a": (1, Resources(cpu_millis=6_000)), "b": (2, gpus(3, "H100", cpu_millis=4_000))},
    {"a": (2, Resources(mig_profile="1g.10gb", mig_count=1)), "b": (1, gpus(4)), "c": (2, gpus(1, gpu_millis=400))},
)
MOVES_HOLDS = ev.NodesChanged | ev.NodeCordoned | ev.NodeQuarantined | ev.NodeFailed | ev.RecoveryStarted
MOVES_HOLDS |= ev.RestartPrepared | ev.WorkflowUpdated


def gpu_millis(hold) -> int:
    return sum(len(place.gpus) * place.gpu_millis for place in hold.places)


class HoldCheckingCluster(Cluster):
    """A cluster that fails the test if the first hold shrinks although no node and no other hold has changed."""

    def send(self, *inputs):
        before, seen_count = dict(self.state.ready_queue.recovery_holds), len(self.event_log)
        suspects = {key: self.suspect_of(hold) for key, hold in before.items()}
        answers = super().send(*inputs)
        events = [event for _, event in self.event_log[seen_count:]]
        is_quiet = not any(isinstance(event, MOVES_HOLDS) for event in events)
        if any(shape.owner and found.victims for shape, found in self.state.reservations.items()):
            is_quiet = False  # A recovering gang that preempts can take the node that another one had as a replacement.
        after = self.state.ready_queue.recovery_holds
        for key, hold in before.items() if is_quiet and list(before) == list(after) else ():
            # When another node returns to service, the gang can afford to give up a node that it suspects.
            avoids_more = not {*after[key].avoided, after[key].suspect} <= {*hold.avoided, hold.suspect, ""}
            # Another gang's failure can make a held node a suspect.
            avoids_more |= self.suspect_of(after[key]) not in (None, suspects[key])
            if not avoids_more and key == next(iter(before)):
                # A gang with unequal roles can give a replacement node to fewer, but larger replicas.
                is_kept = len(after[key].places) >= len(hold.places) or gpu_millis(after[key]) > gpu_millis(hold)
                assert is_kept, f"L9 {hold.attempt.label()} lost a node: {events}"
        return answers

    def suspect_of(self, hold):
        return suspect_to_avoid(self.state, hold.live, hold.task, hold.attempt.item, self.state.now_ms)


class History:
    def __init__(self, seed: int) -> None:
        self.rng = rng = Random(seed)
        policy = Policy(
            order=rng.choice(("fair", "fair", "fair", "fifo")),
            preempt=rng.choice(("all", "all", "reclaim", "off")),
            recovery_ms=rng.choice((15, 360)) * MINUTE,
            recovery_preemption=rng.choice(("off", "quota", "all")),
            starvation_ms=rng.choice((20, 360)) * MINUTE,
            overtakes_count=rng.choice((1, 16)),
            min_runtime_ms=rng.choice((0, 0, 5 * MINUTE)),
        )
        self.cluster = HoldCheckingCluster(NODES, self.behave, policy=policy, now_ms=MINUTE)
        for tenant in (*PROJECTS, "org"):
            if rng.random() < 0.4:
                quota = {"nominal": rng.choice((4, 8, 16)) * 1_000, "borrow_max": rng.choice((None, 12_000))}
                self.cluster.send(SetQuota(tenant=tenant, changes={"gpus": quota}))

    def behave(self, attempt, rank) -> Behaviour:
        return Behaviour(
            run_ms=(20, 45, 200)[attempt.workflow % 3] * MINUTE, stop_ms=(200, MINUTE)[attempt.workflow % 2]
        )

    def submit(self) -> None:
        rng = self.rng
        job = task(
            "t",
            resources=gpus(rng.choice((2, 4, 4))),
            gang=rng.choice(GANGS),
            retry=Retry(20, rng.choice((1_000, 3 * MINUTE)), window_ms=rng.choice((0, 60 * MINUTE))),
            checkpoint=Checkpoint(),
            **rng.choice(({}, {}, {}, {"foreach": (1, 2)}, {"foreach": (1, 2), "max_parallel": 1})),
        )
        job = with_roles(job, **rng.choice(ROLES)) if rng.random() < 0.35 else job
        self.cluster.send(submit(spec(job), project=rng.choice(PROJECTS), priority=rng.choice((500, 500, 600))))

    def fail(self) -> None:
        cluster, rng = self.cluster, self.rng
        gangs = [each for each in cluster.state.active_attempts() if len(each[1].places) > 1 and not each[1].exited]
        if gangs:
            attempt, running, _ = rng.choice(gangs)
            kind, node = rng.choice(("error", "gpu-error", "node-lost", "drain")), running.places[0].node
            if kind == "node-lost":
                cluster.lose(node)
            elif kind == "drain":
                cluster.send(Drain(nodes=(node,)))
            else:
                cluster._end(attempt, 0, ReplicaExited(attempt, 0, 1, kind=kind))

    def save(self) -> None:
        self.cluster.send(*(CheckpointFound(each[0], 0) for each in self.cluster.state.active_attempts()))

    def crash_loop(self) -> None:
        """Fail one gang on its first node, as often as it starts within a few minutes."""
        cluster = self.cluster
        gangs = [each[0].workflow for each in cluster.state.active_attempts() if len(each[1].places) > 1]
        for workflow in [self.rng.choice(gangs)] * 5 if gangs else ():
            for attempt, running, _ in list(cluster.state.active_attempts()):
                if attempt.workflow == workflow and running.running_at_ms and running.stop_cause is None:
                    cluster._end(attempt, 0, ReplicaExited(attempt, 0, 1))
            cluster.run(90_000)

    def restart(self) -> None:
        cluster, rng = self.cluster, self.rng
        lives = [live for live in cluster.state.workflows.values() if live.tasks["t"].items[0].number]
        for live in rng.sample(lives, min(1, len(lives))):
            job = live.dag.tasks["t"]
            resized = (
                job if job.gang.roles else replace(job, gang=rng.choice(GANGS), resources=gpus(rng.choice((2, 4))))
            )
            options = rng.choice(({}, {"pause": True}, {"without": (rng.choice(NODES).name,)}, {"spec": spec(resized)}))
            cluster.send(Restart(workflow=live.row.id, task="t", **options))

    def control(self) -> None:
        workflow = self.rng.choice(list(self.cluster.state.workflows) or [1])
        commands = [kind(workflow=workflow) for kind in (Cancel, Suspend, Resume)]
        self.cluster.send(self.rng.choice((*commands, SetPriority(workflow=workflow, priority=700))))

    def repair(self) -> None:
        self.cluster.send(InventoryReported(NODES), Uncordon(nodes=tuple(node.name for node in NODES)))

    def ask_why(self) -> None:
        """Check that every queued item has a reason to wait, and that asking changes no hold."""
        cluster, state = self.cluster, self.cluster.state
        cluster.send(Poke())
        holds = dict(state.ready_queue.recovery_holds)
        for live in list(state.workflows.values()):
            if live.tasks["t"].items[0].state == "ready":
                page = explain(state, live.row.id, "t", 0, cluster.now_ms)
                assert page.reason and (page.reason != "order" or not state.is_fair), page.checks
        assert all(page.reason for page in queue_pages(state)) and state.ready_queue.recovery_holds == holds


def check_history(seed: int) -> int:
    """Run a random history to its end, with the invariants checked after each step. Return the number of holds."""
    history = History(seed)
    cluster, rng = history.cluster, history.rng
    actions = [history.submit] * 4 + [history.fail] * 4 + [history.control, history.repair, cluster.restart]
    actions += [history.save, history.crash_loop, history.restart, history.restart]
    for _ in range(40):
        rng.choice(actions)()
        cluster.run(rng.choice((0, 2_000, MINUTE, 12 * MINUTE)))
        if cluster.state.recovering and rng.random() < 0.3:
            history.ask_why()
    history.repair()
    cluster.send(*(Resume(workflow=workflow) for workflow in cluster.state.workflows))
    stopped_count = len(cluster.of(ev.AttemptStopping))
    cluster.run()
    assert not cluster.state.workflows, "L6 some workflows never end"
    assert len(cluster.of(ev.AttemptStopping)) - stopped_count < 60, "L7 the gangs preempt each other in a loop"
    return len(cluster.of(ev.RecoveryStarted))


@pytest.fixture(autouse=True)
def no_repeated_tries(monkeypatch) -> None:
    """Fail if a cycle spends its budget on one gang. The next cycles would do the same, which only looks slow."""
    schedule = Cycle._schedule
    recent = deque(maxlen=10)

    def checked(cycle, candidate):
        recent.append((cycle, candidate.entry))
        assert recent.count(recent[0]) < recent.maxlen
        return schedule(cycle, candidate)

    if inspect.isfunction(schedule):  # A compiled class cannot be patched.
        monkeypatch.setattr(Cycle, "_schedule", checked)


PAST_FAILURES = (85743156, 23262246, 76888250, 21021887, 21021907, 63840600, 87278119, 16366661)


@pytest.mark.scaled
@pytest.mark.parametrize("seeds", [effort.seeds([*range(5), *PAST_FAILURES], fresh=50)], ids=["seeds"])
def test_random_histories_with_failures(seeds: list[int]) -> None:
    assert sum(map(check_history, seeds)) >= 3 * len(seeds)
