"""Without `fail_fast`, a failure stops no other work, and the run still ends."""

import json
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace
from support.effort import seeds

from ffd.core import events as ev
from ffd.core.commands import Approve, Restart, Retry
from ffd.core.model import AttemptId
from ffd.errors import Refusal
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

HOUR_MS = 3_600_000
TRAIN_AND_PLOT = """
tasks:
  train: {run: a}
  plot: {run: b}
  publish: {run: c, needs: [train], approve: ['user:ann']}
"""
SCRIPT = {"train": Behaviour(run_ms=HOUR_MS), "plot#1": Behaviour(exit_code=1)}


def started(text: str, for_ms: int | None = None) -> Cluster:
    cluster = Cluster(nodes(), SCRIPT)
    cluster.send(submit(from_yaml(text)))
    cluster.run(for_ms)
    return cluster


def task_states(cluster: Cluster) -> dict[str, str]:
    return {name: state for name, state in cluster.states().items() if name}


def ends(cluster: Cluster) -> list[str]:
    return [event.state for event in cluster.of(ev.WorkflowEnded)]


def test_the_training_finishes_and_the_failed_run_asks_for_no_approval() -> None:
    cluster = started(TRAIN_AND_PLOT)
    assert task_states(cluster) == {"train": "succeeded", "plot": "failed", "publish": "cancelled"}
    assert ends(cluster) == ["failed"]
    assert not cluster.of(ev.ApprovalAsked)


def test_a_retry_while_the_training_runs_keeps_the_approval() -> None:
    cluster = started(TRAIN_AND_PLOT, for_ms=60_000)
    cluster.send(Retry(workflow=1, task="plot", by="ann"))
    cluster.run()
    assert task_states(cluster) == {"train": "succeeded", "plot": "succeeded", "publish": "unapproved"}


def test_a_retry_of_the_gate_alone_waits_for_its_approval() -> None:
    cluster = started(TRAIN_AND_PLOT)
    cluster.send(Retry(workflow=1, task="publish", by="ann"))
    cluster.run()
    cluster.send(Approve(workflow=1, task="publish", by="ann"))
    cluster.run()
    assert task_states(cluster) == {"train": "succeeded", "plot": "failed", "publish": "succeeded"}


@pytest.mark.parametrize(
    "text",
    [
        f"fail_fast: false{TRAIN_AND_PLOT}",
        TRAIN_AND_PLOT.replace("needs: [train]", "needs: {plot: failed}"),
        TRAIN_AND_PLOT.replace("run: b", "run: b, allow_failure: true"),
    ],
)
def test_an_approval_that_is_still_wanted_is_awaited(text: str) -> None:
    assert started(text).states()["publish"] == "unapproved"


@pytest.mark.parametrize(("header", "state"), [("", "cancelled"), ("fail_fast: false\n", "succeeded")])
def test_a_rejection_cancels_the_run_unless_the_file_says_otherwise(header: str, state: str) -> None:
    cluster = started(header + "tasks: {train: {run: a}, gate: {run: b, approve: ['user:ann']}}", for_ms=60_000)
    cluster.send(Approve(workflow=1, task="gate", reject=True, by="ann"))
    cluster.run()
    assert task_states(cluster) == {"train": state, "gate": "failed"}


def test_a_run_of_an_earlier_release_restarts_with_its_file_and_still_fails_fast() -> None:
    spec = from_yaml("tasks: {train: {run: a}, plot: {run: b}}")
    cluster = Cluster(nodes(), SCRIPT | {"plot#1": Behaviour(run_ms=60_000, exit_code=1)})
    cluster.send(submit(replace(spec, fail_fast=True, is_fail_fast_unset=False)))
    cluster.run(10_000)
    (answer,) = cluster.send(Restart(workflow=1, task="train", spec=spec, by="ann"))
    assert not isinstance(answer, Refusal), answer
    cluster.run()
    assert task_states(cluster) == {"train": "cancelled", "plot": "failed"}


def random_tasks(random: Random) -> dict[str, Any]:
    """Return a graph with approvals, sweeps, services, checkpoint readers and sub-workflows that take turns."""
    tasks: dict[str, Any] = {}
    for number in range(random.randint(2, 7)):
        parents = random.sample(sorted(tasks), min(len(tasks), random.randint(0, 2)))
        needs = {parent: random.choice(["success", "success", "not-failed"]) for parent in parents}
        gate = {"run": "x", "approve": ["user:ann"]}
        inner = {"tasks": {"first": {"run": "x"}, "gate": gate | {"needs": ["first"]}}}
        kinds: list[dict[str, Any]] = [
            {"run": "x"},
            {"run": "x", "foreach": [1, 2, 3], "max_parallel": 2},
            {"run": "x", "checkpoint": {"path": "out", "each": "step-*"}, "retry": 0},
            {"roles": {"main": {"run": "x"}, "server": {"run": "x", "service": True}}},
            {"use": inner, "foreach": [1, 2, 3], "max_parallel": random.randint(1, 2)},
            gate,
        ]
        task = random.choice(kinds) | {"needs": needs}
        tasks[f"t{number}"] = task
        if "checkpoint" in task:
            tasks[f"reader{number}"] = {"run": "x", "foreach": f"tasks.t{number}.checkpoints"}
    return tasks


@pytest.mark.scaled
@pytest.mark.parametrize("seed", seeds(range(120), fresh=0, quick=30))
def test_a_run_with_a_failure_always_ends_and_stops_no_attempt(seed: int) -> None:
    random = Random(seed)
    tasks = {"broken": {"run": "x"}} | random_tasks(random)

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        if rank:  # A service never exits by itself.
            return Behaviour(run_ms=1_000 * HOUR_MS)
        fails = attempt.task == "broken" or random.random() < 0.15
        return Behaviour(run_ms=random.choice([1_000, 1_000, 60_000, HOUR_MS]), exit_code=int(fails))

    cluster = Cluster(nodes(), behave)
    cluster.send(submit(from_yaml(json.dumps({"tasks": tasks, "finally": {"clean": {"run": "x"}}}))))
    cluster.run(random.choice([500, 30_000]))
    cluster.restart()
    cluster.run(100 * HOUR_MS)

    assert ends(cluster) == ["failed"]
    assert all(event.outcome != "cancelled" for event in cluster.of(ev.AttemptEnded))
    assert any(event.attempt.task == "clean" for event in cluster.of(ev.AttemptEnded))
