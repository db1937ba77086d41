"""Test manual retries in a workflow that is still running."""

from random import Random
from typing import Any

import pytest
from support import effort

from ffd.core import events as ev
from ffd.core.commands import Approve, CancelItem, Restart, Resume, Retry, Suspend
from ffd.core.limits import Limits
from ffd.core.workflow.retries import requeue_plan
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.workflows import retry_preview

HOUR_MS = 3_600_000
EVAL = "eval: {run: a, foreach: [0, 1, 2]}"


def started(
    tasks: str, *failing: str, fields: str = "fail_fast: false", for_ms: int = 5_000, **options: Any
) -> Cluster:
    """Run `tasks` beside a training that takes an hour. The attempts in `failing` fail."""
    script = dict.fromkeys(failing, Behaviour(exit_code=1))
    cluster = Cluster(nodes(2, gpu_count=8), script | {"train": Behaviour(run_ms=HOUR_MS)}, **options)
    cluster.send(submit(from_yaml(f"{{{fields}, tasks: {{train: {{run: a}}, {tasks}}}}}")))
    cluster.run(for_ms)
    return cluster


def retry(cluster: Cluster, task: str = "", **fields: Any) -> Any:
    return cluster.send(Retry(workflow=1, task=task, **fields))[0]


def reruns(cluster: Cluster) -> list[tuple[str, int]]:
    attempts = [event.attempt for event in cluster.of(ev.ItemAdmitted)]
    return sorted((each.task, each.item) for each in attempts if each.attempt > 1)


@pytest.mark.parametrize("task", ["", "eval"])
def test_failed_items_and_skipped_tasks_run_while_the_training_keeps_its_attempt(task: str) -> None:
    cluster = started(EVAL + ", report: {run: a, needs: [eval]}, send: {run: a, needs: [report]}", "eval[1]#1")
    assert cluster.states()["send"] == "skipped"
    assert "run `ffd retry" in cluster.send(Restart(workflow=1, task="eval", item=1))[0].hint
    assert [retry(cluster, task, key="k").duplicate for _ in range(2)] == [False, True]
    cluster.restart()
    cluster.run(10_000)
    assert (cluster.states()["send"], cluster.state.workflows[1].row.round) == ("succeeded", 1)
    cluster.run()
    assert (cluster.states()[""], reruns(cluster)) == ("succeeded", [("eval", 1)])


def test_an_item_that_is_not_retried_still_fails_the_workflow() -> None:
    cluster = started(EVAL, "eval[0]#1", "eval[2]#1")
    retry(cluster, "eval", item=0)
    cluster.run()
    cause = cluster.of(ev.WorkflowEnded)[0].cause
    assert (cause.task, cause.item, reruns(cluster)) == ("eval", 2, [("eval", 0)])
    assert "specify the whole task" in retry(cluster, "eval", item=2).hint


def test_another_failed_task_still_blocks_its_dependents_and_fails_the_workflow() -> None:
    cluster = started("a: {run: a}, b: {run: a}, both: {run: a, needs: [a, b]}", "a[0]#1", "b[0]#1")
    retry(cluster, "a")
    cluster.run()
    assert (cluster.states()["both"], cluster.of(ev.WorkflowEnded)[0].cause.task) == ("skipped", "b")


def test_a_sub_workflow_stands_for_its_tasks() -> None:
    cluster = started("m: {use: {tasks: {a: {run: a}}}}, last: {run: a, needs: [m]}", "m__a[0]#1")
    retry(cluster, "m")
    cluster.run()
    assert set(cluster.states().values()) == {"succeeded"}


def test_a_task_whose_failure_was_acted_on_is_left_out() -> None:
    tasks = EVAL + ", b: {run: a}, next: {run: a, needs: [b]}, alert: {run: a, needs: {next: done}}"
    cluster = started(tasks, "eval[1]#1", "b[0]#1")
    message = retry(cluster, "b").message
    assert "its downstream task alert has started" in message
    assert retry_preview(cluster.state.workflows[1], Retry(workflow=1)).warnings == (message,)
    retry(cluster)
    cluster.run()
    assert (cluster.states()[""], reruns(cluster)) == ("failed", [("eval", 1)])


@pytest.mark.safety
def test_an_approval_is_neither_reused_nor_undone() -> None:
    tasks = "a: {run: a, approve: ['user:ann']}, b: {run: a}, gate: {run: a, approve: ['user:ann'], needs: {b: done}}"
    cluster = started(tasks, "a[0]#1", "b[0]#1")
    cluster.send(Approve(workflow=1, task="a", by="ann"))
    cluster.send(Approve(workflow=1, task="gate", by="ann", reject=True))
    cluster.run(5_000)
    assert "needs a new approval" in retry(cluster, "a").message
    assert "gate has asked for approval" in retry(cluster, "b").message
    assert "no failed items" in retry(cluster, "gate").message


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"task": "train"}, "has no failed items"),
        ({"task": "evil"}, "has no task"),
        ({"task": "eval", "item": 0}, "has not failed"),
        ({"task": "eval", "item": 3}, "has no item 3"),
        ({"item": 1}, "requires `task`"),
        ({"if_round": 2}, "is in round 1"),
        ({"continue_tasks": ("eval",)}, "only a finished run"),
        ({"code": "a" * 64}, "only a finished run"),
        ({"mended": from_yaml("tasks: {a: {run: a}}")}, "only a finished run"),
    ],
)
def test_an_invalid_retry_requeues_nothing(fields: dict[str, Any], message: str) -> None:
    cluster = started(EVAL, "eval[1]#1")
    assert message in retry(cluster, **fields).message
    assert not cluster.of(ev.ItemsRequeued)


def test_the_queue_timeout_starts_again() -> None:
    cluster = started("big: {run: a, resources: {gpus: 64}, timeout: {queue: 3s}}")
    retry(cluster)
    for state in ("open", "failed"):
        cluster.run(2_000)
        assert cluster.state.workflows[1].tasks["big"].row.state == state


def test_a_large_retry_is_repeated_for_the_remaining_items() -> None:
    limit = requeue_plan.MAX_REQUEUED_COUNT
    live = started(EVAL, "eval").state.workflows[1]
    live.tasks["eval"].items = [live.tasks["eval"].items[0]] * (limit + 1)
    page = retry_preview(live, Retry(workflow=1))
    assert page.again[0].item_count == limit and "repeat it" in page.warnings[0]


def random_tasks(random: Random) -> str:
    tasks = []
    for number in range(4):
        parents = [parent for parent in range(number) if random.random() < 0.5]
        needs = ", ".join(f"t{parent}: {random.choice(['success', 'not-failed'])}" for parent in parents)
        options = ("max_parallel: 2", "cache: true", "resources: {gpus: 8}", "timeout: {queue: 2s}")
        fields = ", ".join(random.sample(options, random.randint(1, 3)))
        tasks.append(f"t{number}: {{run: a, foreach: [0, 1, 2, 3, 4], needs: {{{needs}}}, {fields}}}")
    return ", ".join(tasks)


@pytest.mark.safety
@effort.each_seed(range(12), fresh=200)
def test_every_item_succeeds_exactly_once_after_random_failures_and_retries(seed: int) -> None:
    random = Random(seed)
    failing = [f"t{random.randrange(4)}[{random.randrange(5)}]#{random.randint(1, 2)}" for _ in range(8)]
    fields = f"fail_fast: false, max_parallel: {random.choice([3, 99])}"
    limits = Limits(portion_count=random.choice([1, 2, 100]))
    cluster = started(random_tasks(random), *failing, fields=fields, for_ms=0, limits=limits)
    for _ in range(30):
        task, item = f"t{random.randrange(4)}", random.randrange(5)
        cluster.send(CancelItem(workflow=1, task=task, item=item))
        retry(cluster, task, item=random.choice([-1, item]))
        if random.random() < 0.1:
            cluster.restart()
        if random.random() < 0.2:
            cluster.send(random.choice([Suspend, Resume, Resume])(workflow=1))
        if random.random() < 0.5:
            cluster.run(random.randrange(2_000))
    cluster.send(Resume(workflow=1))
    cluster.run(60_000)
    for _ in range(20):
        retry(cluster)
        cluster.run(60_000)
    cluster.run()
    succeeded = [(e.attempt.task, e.attempt.item) for e in cluster.of(ev.ItemEnded) if e.state == "succeeded"]
    assert len(succeeded) == len(set(succeeded)) == 21
    assert cluster.states()[""] == "succeeded" and not cluster.of(ev.WorkflowReopened)
