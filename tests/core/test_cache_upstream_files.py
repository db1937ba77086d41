"""Test that a cache key covers the files of the tasks in `needs`, and that all other keys are those of version 0.4.0.

To write `cache_keys_8bff57c.json`, run this file as a script with that release.
"""

import itertools
import json
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.commands import Restart, Restarted
from ffd.core.model import AttemptId
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

pytestmark = pytest.mark.safety

KEYS_FILE = Path(__file__).with_name("cache_keys_8bff57c.json")
ROWS = "${{ tasks.build.outputs.rows }}"
DATA = {"run": "a", "outputs": {"rows": "int"}}
FIT = {"run": "a", "artifacts": {"model": {"path": "model"}}}
BUILD = {"use": {"tasks": {"data": DATA | {"cache": True}, "fit": FIT | {"needs": ["data"]}}}}
# A rerun of these producers does not by itself change the key of a task that reads `rows`.
UNCOVERED: dict[str, Any] = {
    "task": DATA | FIT,
    "fan-out": DATA | FIT | {"foreach": [1, 2]},
    "sub-workflow": BUILD,
    "copies": BUILD | {"foreach": [1, 2]},
    "nested": {"use": {"tasks": {"data": DATA, "inner": {"use": {"tasks": {"fit": FIT}}}}}},
}
PRODUCERS = UNCOVERED | {
    "no artifact": DATA,
    "cached": DATA | FIT | {"cache": True},
    "external": DATA | {"artifacts": {"model": {"uri": "s3://bucket/model"}}},
    "chain": {"use": {"tasks": {"fit": FIT, "data": DATA | {"needs": ["fit"], "cache": True}}}},
}
SCORE = {"run": f"a {ROWS}", "cache": True}
WRITTEN: dict[str, Any] = {
    "list": SCORE | {"needs": ["build"]},
    "map": SCORE | {"needs": {"build": "not-failed"}},
    "roles": {"needs": ["build"], "cache": True, "roles": {"a": {"run": "a"}, "b": {"run": f"a {ROWS}"}}},
}
CONSUMERS = WRITTEN | {
    "inferred": SCORE,
    "no output": {"run": "a", "cache": True, "needs": ["build"]},
    "custom key": SCORE | {"needs": ["build"], "cache": {"key": [ROWS]}},
}
CORRECTED = list(itertools.product(UNCOVERED, WRITTEN))
UNCHANGED = [pair for pair in itertools.product(PRODUCERS, CONSUMERS) if pair not in CORRECTED]


def workflow(producer: str, consumer: str) -> dict[str, Any]:
    return {"tasks": {"build": PRODUCERS[producer], "score": CONSUMERS[consumer]}}


def run(document: dict[str, Any], checksums: list[str]) -> Cluster:
    """Run the workflow once for each checksum of the model."""
    spec = from_yaml(json.dumps(document))
    declared = {task.name: task.outputs for task in spec.tasks}

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        model = {
            "uri": f"/work/{attempt.task}-{attempt.item}",
            "size": 1,
            "sha256": checksums[attempt.workflow - 1] * 64,
        }
        values = {"rows": "5", "model": json.dumps(model)}
        return Behaviour(outputs={name: values[name] for name in declared[attempt.task]})

    cluster = Cluster(nodes(2), behave)
    for _ in checksums:
        cluster.send(submit(spec))
        cluster.run()
    assert [event.state for event in cluster.of(ev.WorkflowEnded)] == ["succeeded"] * len(checksums)
    return cluster


def scored(cluster: Cluster) -> list[int]:
    return [event.attempt.workflow for event in cluster.of(ev.ItemAdmitted) if "score" in event.attempt.task]


def unchanged_keys() -> dict[str, str]:
    clusters = {", ".join(pair): run(workflow(*pair), ["a"]) for pair in UNCHANGED}
    return {name: " ".join(event.key for event in each.of(ev.ResultKept)) for name, each in clusters.items()}


@pytest.mark.parametrize("is_inner", [False, True])
@pytest.mark.parametrize(("producer", "consumer"), CORRECTED)
def test_only_a_changed_file_is_a_miss(producer: str, consumer: str, is_inner: bool) -> None:
    document = workflow(producer, consumer)
    if is_inner:
        document = {"tasks": {"outer": {"use": document}}}
    assert scored(run(document, ["a", "a", "b", "a"])) == [1, 3]


def test_a_sub_workflow_passes_its_needs_on() -> None:
    inner = {"params": {"rows": 0}, "tasks": {"t": {"run": "a ${{ params.rows }}", "cache": True}}}
    tasks = {"build": DATA | FIT, "score": {"needs": ["build"], "with": {"rows": ROWS}, "use": inner}}
    assert scored(run({"tasks": tasks}, ["a", "a", "b"])) == [1, 3]


def test_a_file_without_a_checksum_counts_as_changed() -> None:
    assert scored(run(workflow("task", "list"), ["", ""])) == [1, 2]


def test_a_workflow_of_an_earlier_release_can_be_restarted_with_its_file() -> None:
    spec = from_yaml("tasks: {a: {run: a}, b: {run: b, needs: [a], cache: true}, c: {run: c}}")
    stored = replace(spec, tasks=tuple(replace(task, written_needs=()) for task in spec.tasks))
    cluster = Cluster(nodes(2), dict.fromkeys("bc", Behaviour(run_ms=60_000)))
    cluster.send(submit(stored))
    cluster.run(5_000)
    assert cluster.state.workflows[1].tasks["b"].row.state == "open"
    assert isinstance(cluster.send(Restart(workflow=1, task="c", spec=spec))[0], Restarted)


def test_all_other_keys_are_unchanged() -> None:
    keys = unchanged_keys()
    assert all(keys.values())
    assert keys == json.loads(KEYS_FILE.read_text())


if __name__ == "__main__":
    KEYS_FILE.write_text(json.dumps(unchanged_keys(), indent=1) + "\n")
