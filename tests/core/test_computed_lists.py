"""Test what computed lists add to sub-workflows: limits, changed lists, approvals, and `max_parallel` beside `use`.

`test_computed_list_equivalence.py` covers everything that they have in common with given lists.
"""

import json
from typing import Any

import pytest

from ffd.compiler.source import compile_source
from ffd.core.commands import Approve, Restart, Retry
from ffd.core.events import AttemptEnded, AttemptLaunching, CopiesAdded, ResultKept, TaskEnded
from ffd.core.limits import Limits
from ffd.core.spec import Spec
from ffd.errors import Refusal
from ffd.testing.builders import nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views import why, workflows

FAILS = Behaviour(exit_code=1)
PLAN = {"run": "plan", "outputs": {"ks": "json"}}


def source_of(fit: Any = None, more: Any = None, kind: Any = None, **fields: Any) -> bytes:
    """Make a sweep, with further fields for its inner task `fit`, further tasks, and further fields beside `use`."""
    steps = {"fit": {"command": ["fit", "${{ params.k }}"], **(fit or {})}, "test": {"run": "x", "needs": ["fit"]}}
    child = {"params": {"k": kind or {"type": "json", "required": True}}, "tasks": steps}
    trial = {"use": child, "foreach": "tasks.plan.outputs.ks", "with": {"k": "${{ item }}"}, **fields}
    return json.dumps({"fail_fast": False, "tasks": {"plan": PLAN, "trial": trial, **(more or {})}}).encode()


def sweep(*args: Any, **fields: Any) -> Spec:
    compiled = compile_source(source_of(*args, **fields), "main.json")
    assert compiled.spec is not None, compiled.faults
    return compiled.spec


def plans(items: Any) -> Behaviour:
    return Behaviour(outputs={"ks": items})


def run(spec: Spec, script: dict[str, Behaviour], for_ms: int | None = None, **options: Any) -> Cluster:
    cluster = Cluster(nodes(), script, **options)
    cluster.send(submit(spec))
    cluster.run(for_ms)
    return cluster


def fits_after(cluster: Cluster, command: Any) -> list[tuple[str, str, int]]:
    """Return the value, run directory and attempt number of each `fit` that a command leads to."""
    earlier = set(cluster.launch_requests)
    (answer,) = cluster.send(command)
    assert not isinstance(answer, Refusal), answer
    cluster.restart()
    cluster.run()
    launches = [each for key, each in cluster.launch_requests.items() if key not in earlier and "fit" in key.task]
    return sorted((each.argv[1], each.run_subdir, each.attempt.attempt) for each in launches)


@pytest.mark.parametrize(
    ("items", "fields", "message"),
    [
        (list(range(1001)), {}, "more than 1,000 copies of sub-workflows (limit uses_count)"),
        (list(range(501)), {"matrix": {"side": [1, 2]}}, "limit uses_count"),
        (["x" * 100_000], {"matrix": {"side": [1, 2, 3]}}, "limit param_bytes"),
        (list(range(200)), {"fit": {"files": {"big": "x" * 900_000}}}, "limit expanded_bytes"),
        (list(range(600)), {}, "limits.live_tasks_count leaves room"),
        ([1, "two"], {"kind": 1}, "item 1 of the list gives no valid `k`"),
        ([1, -1], {"kind": {"type": "int", "default": 0, "min": 0}}, "expected at least 0"),
        ({"a": 1}, {}, "list"),
        (list(range(11)), {"use": {"params": {"k": 0}, "tasks": {"t" * 54: {"run": "x"}}}}, "longer than 63"),
    ],
)
def test_a_bad_list_fails_the_join_and_creates_nothing(items: Any, fields: dict[str, Any], message: str) -> None:
    cluster = run(sweep(**fields), {"plan": plans(items)}, limits=Limits(live_tasks_count=1_000))
    assert cluster.states() == {"": "failed", "plan": "succeeded", "trial": "failed"}
    assert message in cluster.of(TaskEnded)[-1].cause.message
    assert not cluster.of(CopiesAdded)


def nested(argument: str, depth: int) -> dict[str, Any]:
    """Make a sub-workflow that passes `argument` through `depth` further ones, of which the last requires `k` >= 1."""
    params = {"k": {"type": "float", "required": True}, "shift": 1.0}
    fit = {"command": ["fit", "${{ params.k }}"]}
    child: dict[str, Any] = {"params": {"k": {"type": "float", "required": True, "min": 1}}, "tasks": {"fit": fit}}
    for value in [*["${{ params.k }}"] * (depth - 1), argument]:
        child = {"params": params, "tasks": {"inner": {"use": child, "with": {"k": value}}}}
    return child


@pytest.mark.parametrize("depth", [1, 2])
@pytest.mark.parametrize(
    ("argument", "items", "state"),
    [
        ("${{ params.k }}", [1, 2], "succeeded"),
        ("${{ params.k }}", [1, 0], "failed"),
        ("${{ params.k / 2.0 - params.shift }}", [4, 5], "succeeded"),
        ("${{ params.k / 2.0 - params.shift }}", [4, 3], "failed"),
    ],
)
def test_a_list_is_checked_against_the_constraints_of_nested_sub_workflows(
    depth: int, argument: str, items: list[int], state: str
) -> None:
    cluster = run(sweep(use=nested(argument, depth)), {"plan": plans(items)})
    assert cluster.states()[""] == state
    if state == "failed":
        assert "item 1 of the list gives no valid `inner__" in cluster.of(TaskEnded)[-1].cause.message
        assert not cluster.of(CopiesAdded)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        (
            {"use": nested("${{ params.k }}", 2), "with": {"k": "${{ tasks.plan.outputs.ks[item] }}"}},
            "cannot check the constraints on `inner__inner__k`",
        ),
        ({"fit": {"image": "${{ params.k }}"}}, "has no value until run time"),
        ({"more": {"trial_7__fit": {"run": "x"}}}, "reserved for the copies of `trial`"),
        ({"more": {"trial_n__fit": {"run": "x"}}}, "same name"),
        ({"with": {"q": "${{ item }}"}}, "no parameter"),
    ],
)
def test_a_template_is_checked_at_submission(fields: dict[str, Any], message: str) -> None:
    assert message in str(compile_source(source_of(**fields), "main.json").faults)


def test_an_item_reaches_resources_through_a_nested_typed_parameter() -> None:
    fit = {"run": "x", "resources": {"memory": "${{ params.size }}Mi"}}
    inner = {"use": {"params": {"size": 1}, "tasks": {"fit": fit}}, "with": {"size": "${{ params.k * 2 }}"}}
    cluster = Cluster(nodes(memory_bytes=1 << 30), {"plan": plans([1, 2])})
    cluster.send(submit(sweep(use={"params": {"k": 0}, "tasks": {"inner": inner}})))
    cluster.run()
    launches = [each for attempt, each in cluster.launch_requests.items() if attempt.task != "plan"]
    assert sorted(each.resources.memory_bytes for each in launches) == [2 << 20, 4 << 20]


def test_copies_get_the_image_and_the_volumes_of_their_template() -> None:
    fit = {"image": "trainer:1", "volumes": [{"claim": "data", "mount": "/data"}]}
    cluster = run(sweep(fit), {"plan": plans([1, 2])})
    launches = [each for attempt, each in cluster.launch_requests.items() if "fit" in attempt.task]
    assert [(each.image, each.volumes[0].claim) for each in launches] == [("trainer:1", "data")] * 2


def test_a_nested_list_can_come_from_the_item_and_counts_toward_the_limit() -> None:
    inner = json.loads(source_of(foreach="params.k"))["tasks"]["trial"]
    spec = sweep(use={"params": {"k": [0]}, "tasks": {"fold": inner}})
    cluster = Cluster(nodes(), {"plan": plans([[7, 8], [], list(range(996))])})
    assert fits_after(cluster, submit(spec)) == [("7", "trial_0/fold_0", 1), ("8", "trial_0/fold_1", 1)]
    assert [cluster.states()[f"trial_{index}__fold"] for index in range(3)] == ["succeeded", "succeeded", "failed"]
    assert len(cluster.of(CopiesAdded)) == 2  # one for each level


@pytest.mark.safety
def test_a_changed_value_never_gets_an_earlier_directory() -> None:
    lists = [[1, 2], [1, 5], [1], [1, 2, 3]]
    cluster = run(sweep(), {f"plan#{number}": plans(items) for number, items in enumerate(lists, 1)})
    again = Retry(workflow=1, task="plan", may_lose=True)
    assert fits_after(cluster, again) == [("1", "trial_0", 2), ("5", "trial_1-2", 2)]
    assert fits_after(cluster, again) == [("1", "trial_0", 3)]
    assert "trial_1__fit" not in cluster.states()
    assert fits_after(cluster, again) == [("1", "trial_0", 4), ("2", "trial_1-3", 3), ("3", "trial_2", 1)]


def test_an_updated_file_runs_only_the_new_and_changed_copies() -> None:
    cluster = run(sweep(), {"plan": plans([1, 2])})

    def update(foreach: Any) -> list[tuple[str, str, int]]:
        return fits_after(cluster, Retry(workflow=1, mended=sweep(foreach=foreach), may_lose=True))

    assert update("tasks.plan.outputs.ks + [3]") == [("3", "trial_2", 1)]
    assert update("tasks.plan.outputs.ks + [4]") == [("4", "trial_2-2", 2)]
    assert update([1, 2, 3]) == [("3", "trial_2", 3)]
    assert update("tasks.plan.outputs.ks + [3, 6]") == [("6", "trial_3", 1)]


def test_a_running_workflow_keeps_its_lists() -> None:
    fields = {"more": {"plan": {**PLAN, "foreach": [0, 1]}}, "needs": {"plan": "done"}}
    foreach = "tasks.plan.succeeded.outputs.ks"
    cluster = run(sweep(foreach=foreach, **fields), {"plan[0]": plans(1), "plan[1]": FAILS}, 1_500)
    assert "trial has already computed its list" in str(cluster.send(Retry(workflow=1))[0])
    changed = sweep(foreach=f"{foreach}.map(k, k + 1)", **fields)
    assert "change the list of trial" in str(cluster.send(Restart(workflow=1, task="trial_0__fit", spec=changed))[0])
    doubled = sweep(foreach=foreach, **fields, **{"with": {"k": "${{ item * 2 }}"}})
    assert fits_after(cluster, Restart(workflow=1, task="trial_0__fit", spec=doubled)) == [("2", "trial_0", 2)]


def test_a_sweep_can_handle_a_failure() -> None:
    document = json.loads(source_of(more={"a": {"run": "x"}, "plan": {**PLAN, "needs": {"a": "failed"}}}))
    spec = compile_source(json.dumps({**document, "fail_fast": True}).encode(), "main.json").spec
    states = run(spec, {"a": FAILS, "plan": plans([1])}).states()
    assert (states[""], states["trial_0__test"], states["trial"]) == ("failed", "succeeded", "succeeded")


@pytest.mark.safety
def test_results_have_no_value_if_the_list_was_never_computed() -> None:
    reader = {"needs": {"trial": "done"}, "command": ["${{ tasks.trial.outputs.loss }}"]}
    cluster = run(sweep({"outputs": {"loss": "int"}}, {"read": reader}), {"plan": FAILS})
    assert "its list was not computed" in cluster.of(TaskEnded)[-1].cause.message


@pytest.mark.safety
def test_copies_are_cached_by_value_except_for_paths() -> None:
    cluster = run(sweep({"cache": True}, foreach=[1, 2]), {"plan": plans([3, 2, 1, "data/a.csv"])})
    again = submit(sweep({"cache": True}))
    assert [value for value, _, _ in fits_after(cluster, again)] == ["3", "data/a.csv"]
    assert [value for value, _, _ in fits_after(cluster, again)] == ["data/a.csv"]


@pytest.mark.safety
def test_copies_that_follow_results_of_older_code_are_not_cached() -> None:
    spec = sweep({"cache": True}, {"data": {"run": "x"}}, needs=["data"])
    cluster = Cluster(nodes(), {"plan#1": FAILS, "plan": plans([1])})
    fits_after(cluster, submit(spec, code="a" * 64))
    assert fits_after(cluster, Retry(workflow=1, mended=spec, code="b" * 64, may_lose=True))
    assert not cluster.of(ResultKept)


@pytest.mark.safety
def test_only_an_approver_can_get_around_a_gate_in_a_template() -> None:
    gate = {"approve": ["user:owner"]}
    cluster = run(sweep(gate), {"plan#1": FAILS, "plan": plans([1])})
    for weaker in (sweep(), sweep(gate, foreach="tasks.plan.outputs.ks.filter(k, false)")):
        assert cluster.send(Retry(workflow=1, mended=weaker, by="other"))[0].code == "forbidden"
    fits_after(cluster, Retry(workflow=1, by="other"))
    fits_after(cluster, Approve(workflow=1, task="trial_0__fit", by="owner", reject=True))
    assert cluster.send(Retry(workflow=1, task="plan", may_lose=True, by="other"))[0].code == "forbidden"


@pytest.mark.safety
def test_a_changed_template_needs_a_new_approval() -> None:
    more = {"gate": {"run": "x", "approve": ["user:owner"]}, "plan": {**PLAN, "needs": ["gate"]}}
    cluster = run(sweep({}, more), {"plan#1": FAILS, "plan": plans([1])})
    fits_after(cluster, Approve(workflow=1, task="gate", by="owner"))
    assert not fits_after(cluster, Retry(workflow=1, mended=sweep({"env": {"NEW": "1"}}, more), may_lose=True))
    assert cluster.states()["gate"] == "unapproved"


def test_a_retry_reruns_the_inner_task_whose_output_was_missing() -> None:
    fit = {"allow_failure": True, "outputs": {"loss": "int"}}
    spec = sweep(fit, {"read": {"command": ["${{ tasks.trial.outputs.loss }}"]}}, foreach=[1])
    cluster = run(spec, {"trial_0__fit#1": FAILS, "trial_0__fit": Behaviour(outputs={"loss": 1})})
    fits_after(cluster, Retry(workflow=1))
    assert cluster.states()[""] == "succeeded"


def most_copies_at_once(cluster: Cluster) -> int:
    active: set[str] = set()
    most = 0
    for _, event in cluster.event_log:
        if isinstance(event, AttemptLaunching) and event.attempt.task.endswith("fit"):
            active.add(event.attempt.task.partition("__")[0])
        elif isinstance(event, AttemptEnded) and (event.outcome == "failed" or event.attempt.task.endswith("test")):
            active.discard(event.attempt.task.partition("__")[0])
        most = max(most, len(active))
    return most


@pytest.mark.parametrize("foreach", ["tasks.plan.outputs.ks", list(range(6))])
def test_max_parallel_holds_through_failures_crashes_and_retries(foreach: Any) -> None:
    script = {f"trial_{index}__fit#1": FAILS for index in (1, 2, 3)}
    script |= {"plan": plans(list(range(6))), "trial_0__fit": Behaviour(run_ms=60_000)}
    cluster = run(sweep(foreach=foreach, max_parallel=2), script, 0)
    for _ in range(15):
        cluster.run(700)
        cluster.restart()
    assert cluster.states()["trial_5__test"] == "succeeded"  # The slow first copy blocks only its own slot.
    cluster.run()
    assert len(fits_after(cluster, Retry(workflow=1))) == 3
    assert (cluster.states()[""], most_copies_at_once(cluster)) == ("succeeded", 2)


def test_views_list_new_tasks_in_file_order_and_explain_their_wait() -> None:
    cluster = run(sweep(max_parallel=1), {"plan": plans([1, 2])}, 1_500)
    pages = workflows.task_pages(cluster.state, 1, after="trial_0__fit")
    assert [page.name for page in pages] == ["trial_0__test", "trial_1__fit", "trial_1__test", "trial"]
    assert "max_parallel" in pages[1].reason
    assert "trial is at its max_parallel limit of 1" in str(why.explain(cluster.state, 1, "trial_1__fit", 0, 1_500))
