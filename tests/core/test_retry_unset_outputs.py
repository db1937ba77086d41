"""A retry reruns the successful task that did not set the output for lack of which another task failed."""

import json
from typing import Any

import pytest

from ffd.core import events as ev
from ffd.core.commands import Retry
from ffd.core.model import AttemptId
from ffd.core.spec import Spec
from ffd.errors import Refusal
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

pytestmark = pytest.mark.safety

MAKE = {"run": "a", "outputs": {"x": "int"}}
X = "tasks.make.outputs.x"
READ = {"run": f"a ${{{{ {X} }}}}"}
READERS = {
    "script": READ,
    "argument": {"call": "m:f", "with": {"x": f"${{{{ {X} }}}}"}},
    "condition": {"run": "a", "when": f"{X} > 0"},
    "list": {"run": "a", "foreach": f"${{{{ range({X}) }}}}"},
    "sub-workflow": {
        "use": {"params": {"x": 0}, "tasks": {"inner": {"run": "a ${{ params.x }}"}}},
        "with": {"x": f"${{{{ {X} }}}}"},
    },
}


def spec_of(tasks: dict[str, Any]) -> Spec:
    return from_yaml(json.dumps({"tasks": tasks}))


def failed_run(tasks: dict[str, Any]) -> Cluster:
    """Run tasks of which `make` sets no output in the first attempt of its first item, and `flaky` fails once."""

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        is_first = (attempt.item, attempt.attempt) == (0, 1)
        if attempt.task.endswith("make") and not is_first:
            return Behaviour(outputs={"x": 1})
        return Behaviour(exit_code=int(attempt.task == "flaky" and is_first))

    cluster = Cluster(nodes(2), behave)
    cluster.send(submit(spec_of(tasks)))
    cluster.run()
    assert cluster.states()[""] == "failed"
    return cluster


def retry(cluster: Cluster, **fields: Any) -> set[str]:
    """Retry the workflow, which must then succeed, and return the tasks that ran."""
    before = len(cluster.of(ev.ItemAdmitted))
    [answer] = cluster.send(Retry(workflow=1, **fields))
    assert not isinstance(answer, Refusal), answer
    cluster.run()
    assert cluster.states()[""] == "succeeded"
    return {event.attempt.task for event in cluster.of(ev.ItemAdmitted)[before:]}


@pytest.mark.parametrize("reader", READERS)
def test_the_error_names_the_producer_and_a_retry_reruns_it(reader: str) -> None:
    cluster = failed_run({"first": {"run": "a"}, "make": MAKE | {"needs": ["first"]}, "read": READERS[reader]})
    assert "make succeeded without it: output x" in cluster.of(ev.WorkflowEnded)[0].cause.message
    rerun = retry(cluster)
    assert "make" in rerun and "first" not in rerun


def test_the_producer_is_found_behind_the_result_of_a_sub_workflow() -> None:
    inner = {"tasks": {"make": MAKE}, "outputs": {"y": f"${{{{ {X} }}}}"}}
    cluster = failed_run({"sub": {"use": inner}, "read": {"run": "a ${{ tasks.sub.outputs.y }}"}})
    assert retry(cluster) == {"sub__make", "read"}


def test_a_retry_of_the_reader_alone_reruns_the_producer() -> None:
    assert retry(failed_run({"make": MAKE, "read": READ}), task="read") == {"make", "read"}


@pytest.mark.parametrize(
    ("tasks", "lost"),
    [
        ({"make": MAKE | {"foreach": [1, 2]}, "read": {"run": f"a ${{{{ size({X}) }}}}"}}, "make"),
        ({"make": MAKE | {"checkpoint": True}, "read": READ}, "make"),
        ({"make": MAKE, "other": {"run": "a", "needs": ["make"]}, "read": READ | {"needs": ["other"]}}, "other"),
    ],
)
def test_other_results_are_discarded_only_with_consent(tasks: dict[str, Any], lost: str) -> None:
    cluster = failed_run(tasks)
    [refusal] = cluster.send(Retry(workflow=1))
    assert isinstance(refusal, Refusal) and refusal.message.endswith(f"would discard the results of {lost}")
    assert retry(cluster, may_lose=True) == set(tasks)


def test_the_producer_stays_if_the_reader_is_changed() -> None:
    cluster = failed_run({"make": MAKE, "read": READ})
    assert retry(cluster, mended=spec_of({"make": MAKE, "read": {"run": "a", "needs": ["make"]}})) == {"read"}


def test_the_producer_stays_if_the_task_failed_for_another_reason() -> None:
    assert retry(failed_run({"make": MAKE, "flaky": {"run": "a", "needs": ["make"]}})) == {"flaky"}
