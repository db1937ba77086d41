"""Test that `ffd retry --continue` resumes every item of a task from its checkpoints, or changes nothing."""

from typing import Any

import pytest

from ffd.core import events as ev
from ffd.core.commands import Approve, Cancel, Done, Retry
from ffd.core.limits import Limits
from ffd.core.model import AttemptId
from ffd.core.state.apply import State
from ffd.testing.builders import attempt, from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.workflows import retry_preview

pytestmark = pytest.mark.safety

FLOW = """
params: {steps: 3}
tasks:
  data: {run: fetch, cache: true}
  train: {needs: [data], run: 'fit ${{ params.steps }}', checkpoint: {path: out}, cache: true}
  score: {needs: [train], run: score, cache: true}
"""
SAVES = Behaviour(checkpoint={"step": 3})


def ended(text: str = FLOW, script: dict[str, Behaviour] | None = None) -> Cluster:
    cluster = Cluster(nodes(), script or {"train#1": SAVES})
    cluster.send(submit(from_yaml(text)))
    cluster.run()
    return cluster


def go_on(cluster: Cluster, **fields: Any) -> Any:
    (answer,) = cluster.send(Retry(**{"workflow": 1, "continue_tasks": ("train",), "may_lose": True, **fields}))
    cluster.restart()
    cluster.run()
    return answer


def started(cluster: Cluster) -> list[str]:
    return [event.attempt.task for event in cluster.of(ev.ItemAdmitted)]


@pytest.mark.parametrize("task", ["", "train"])
@pytest.mark.parametrize("change", [{}, {"mended": from_yaml(FLOW), "given": {"steps": 6}}])
def test_a_successful_task_continues_and_bypasses_the_cache(task: str, change: dict[str, Any]) -> None:
    cluster = ended()
    assert "results of train, score" in go_on(cluster, may_lose=False, task=task, **change).message
    assert isinstance(go_on(cluster, task=task, **change), Done)
    launch = cluster.launch_requests[attempt("train", 2)]
    assert (launch.restored, launch.forgotten_count) == ({"step": 3}, 0)
    assert started(cluster)[3:] == ["train", "score"]
    cluster.send(submit(from_yaml(FLOW), {"steps": 6}))
    cluster.run()
    assert started(cluster)[5:] == ["train", "score"]


@pytest.mark.parametrize("portion_count", [2, 100])
def test_each_item_gets_its_own_checkpoint(portion_count: int) -> None:
    script = {f"train[{item}]#1": Behaviour(checkpoint={"of": item}, exit_code=item % 2) for item in range(5)}
    cluster = Cluster(nodes(), script, limits=Limits(portion_count=portion_count))
    cluster.send(submit(from_yaml("fail_fast: false\ntasks: {train: {run: a, foreach: range(5), max_parallel: 2}}")))
    cluster.run()
    go_on(cluster)
    for item in range(5):
        assert cluster.launch_requests[AttemptId(1, "train", item, 2)].restored == {"of": item}
    assert cluster.of(ev.WorkflowEnded)[-1].state == "succeeded"


def test_a_continued_task_asks_for_approval_and_keeps_its_checkpoints_if_cancelled() -> None:
    cluster = ended("tasks: {train: {run: a, checkpoint: true, approve: ['user:lead']}}")
    cluster.send(Approve(workflow=1, task="train", by="lead"))
    cluster.run()
    go_on(cluster)
    assert started(cluster) == ["train"]
    cluster.send(Cancel(workflow=1))
    cluster.run()
    go_on(cluster, continue_tasks=())
    cluster.send(Approve(workflow=1, task="train", by="lead"))
    cluster.run()
    launch = cluster.launch_requests[attempt("train", 2)]
    assert (launch.restored, launch.forgotten_count) == ({"step": 3}, 0)


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"continue_tasks": ("trian",)}, "has no task 'trian'"),
        ({"continue_tasks": ("score",)}, "it has no `checkpoint`"),
        ({"workflow": 2}, "it reused a cached result"),
        ({"task": "data"}, "its dependency data runs again"),
        ({"mended": from_yaml(FLOW.replace("fetch", "other"))}, "its dependency data runs again"),
        ({"mended": from_yaml(FLOW.replace("train", "tune"))}, "removes it"),
        ({"mended": from_yaml(FLOW.replace("path: out", "path: new"))}, "`checkpoint.path` changes"),
        ({"mended": from_yaml(FLOW.replace("[data]", "[data], foreach: [1, 2]"))}, "fan-out change"),
        ({"mended": from_yaml(FLOW), "code": "c" * 64}, "adding `code`"),
    ],
)
def test_a_task_that_would_start_over_is_refused(fields: dict[str, Any], reason: str) -> None:
    cluster = ended()
    cluster.send(submit(from_yaml(FLOW)))
    cluster.run()
    assert reason in go_on(cluster, **fields).message
    assert not cluster.of(ev.WorkflowReopened)


def test_keep_checkpoints_still_starts_a_successful_task_over_and_says_so() -> None:
    cluster = ended()
    command = Retry(workflow=1, mended=from_yaml(FLOW), given={"steps": 6}, keep_checkpoints=True, may_lose=True)
    (warning,) = retry_preview(State.load(cluster.ledger.rows_of(1)).workflows[1], command).warnings
    assert "--keep-checkpoints does not apply to train" in warning
    assert "--continue train" in warning
    cluster.send(command)
    cluster.run()
    launch = cluster.launch_requests[attempt("train", 2)]
    assert (launch.restored, launch.forgotten_count) == (None, 1)
