"""`cache`: what counts as the same, when it is looked up, and how long results are known."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from ffd.core import events as ev
from ffd.core.cache.cache_key import HASHED_FIELDS
from ffd.core.commands import Cancel, Resume, Retry, Suspend
from ffd.core.limits import Limits
from ffd.core.model import AttemptId, Node
from ffd.core.reports import InputsRead
from ffd.core.spec import Cache, Spec, Task
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster


def gives(value: Any) -> Callable[[AttemptId, int], Behaviour]:
    """All that runs has this output."""
    return lambda attempt, rank: Behaviour(outputs={"x": value})


GIVES = gives(1)


def run(cluster: Cluster, document: Spec, params: dict[str, Any] | None = None, **fields: Any) -> list[str]:
    """Submit, go on to the end; the items that did run."""
    before = len(cluster.event_log)
    cluster.send(submit(document, params, **fields))
    cluster.run()
    return ran(cluster, before)


def ran(cluster: Cluster, before: int = 0) -> list[str]:
    admitted = [event.attempt for _, event in cluster.event_log[before:] if isinstance(event, ev.ItemAdmitted)]
    return [f"{attempt.task}{attempt.item or ''}" for attempt in admitted]


def task(fields: str, before: str = "") -> Spec:
    """Of one task `t` with `cache`."""
    return from_yaml(f"{before}\ntasks:\n  t: {{cache: true, {fields}}}\n")


# ------------------------------------------------------------------------------------------------ what is the same

SAME = {  # what may change
    "resources": ("run: a", "run: a, resources: {cpus: 1}"),
    "retry": ("run: a", "run: a, retry: 3, timeout: 1h"),
    "grace": ("run: a, checkpoint: true", "run: a, checkpoint: {grace: 1s}"),
    "order of variables": ("run: a, env: {A: b, C: d}", "run: a, env: {C: d, A: b}"),
    "items that join": ('run: "a ${{ item }}", foreach: [x]', 'run: "a ${{ item }}", foreach: [x]'),
    "failure": ("run: a", "run: a, allow_failure: true"),
}
OTHER = {  # what leads to another result
    "script": ("run: a", "run: b"),
    "environment": ("run: a, env: {A: b}", "run: a, env: {A: c}"),
    "argument": ("command: [a, b]", "command: [a, c]"),
    "image": ("run: a, image: x", "run: a, image: y"),
    "file": ("run: a, files: {f: x}", "run: a, files: {f: y}"),
    "call": ("call: 'm:f', with: {a: 1}", "call: 'm:f', with: {a: 2}"),
    "gang": ("run: a, gang: 2", "run: a, gang: 3"),
    "outputs": ("run: a", "run: a, outputs: {x: int}"),
    "secret": ("run: a, secrets: {K: a}", "run: a, secrets: {K: b}"),
    "directory": ("run: a, workdir: /a", "run: a, workdir: /b"),
    "checkpoint": ("run: a, checkpoint: {path: /a}", "run: a, checkpoint: {path: /b}"),
    "value of an item": ('run: "a ${{ item }}", foreach: [x]', 'run: "a ${{ item }}", foreach: [y]'),
    "value of an item that the script reads itself": ("run: a, foreach: [x]", "run: a, foreach: [y]"),
    "place of an item": ('run: "a ${{ item }} $FFD_ITEM", foreach: [x]', 'run: "a ${{ item }}", foreach: [x]'),
}


@pytest.mark.parametrize("what", SAME)
def test_how_it_runs_may_change(what: str) -> None:
    first, second = SAME[what]
    cluster = Cluster(nodes(), GIVES)
    assert run(cluster, task(first)) and not run(cluster, task(second))


@pytest.mark.parametrize("what", OTHER)
def test_what_it_does_counts(what: str) -> None:
    first, second = OTHER[what]
    cluster = Cluster(nodes(3), GIVES)
    assert run(cluster, task(first)) and run(cluster, task(second))
    assert not run(cluster, task(first)), "both are known"


def test_each_field_of_a_task_is_compared_or_left_out_on_purpose() -> None:
    """A new field belongs into `deed.DOES`, into its texts, or here."""
    texts = {"argv", "with_", "env", "files", "file_names", "workdir", "bindings", "checkpoint"}
    beside = {"gang", "needs", "foreach", "matrix", "cache"}  # in part, or by what follows from them
    how = {"when", "resources", "max_parallel", "retry", "timeouts", "line", "allow_failure", "template", "approve"}
    assert set(Task.__struct_fields__) == {*HASHED_FIELDS, *texts, *beside, *how}


def test_items_that_move_keep_their_results() -> None:
    cluster = Cluster(nodes(), GIVES)
    document = task('run: "a ${{ item }}", foreach: "${{ params.of }}"', "params: {of: [b, c]}")
    assert run(cluster, document) == ["t", "t1"]
    assert run(cluster, document, {"of": ["a", "b", "c"]}) == ["t"]


def test_only_the_same_project_and_directory() -> None:
    cluster = Cluster(nodes(), GIVES)
    assert run(cluster, task("run: a"), base_dir="/a")
    assert run(cluster, task("run: a"), base_dir="/b") and run(cluster, task("run: a"), base_dir="/a", project="other")
    assert not run(cluster, task("run: a"), base_dir="/a")


def test_files_count_by_what_they_hold_and_without_that_it_runs() -> None:
    cluster = Cluster(nodes(), GIVES)
    document = from_yaml("tasks: {t: {run: python train.py, cache: {files: [train.py]}}}")
    assert run(cluster, document, file_digests={"train.py": "1"}) and run(cluster, document)
    assert not run(cluster, document, file_digests={"train.py": "1"})
    assert run(cluster, document, file_digests={"train.py": "2"}) and run(cluster, document)


def test_a_key_stands_for_the_rest_in_workflows_of_one_name() -> None:
    def named(name: str, script: str) -> Spec:
        return from_yaml(
            f"name: {name}\nparams: {{v: 1}}\ntasks: {{t: {{run: {script}, cache: {{key: ['${{{{ params.v }}}}']}}}}}}"
        )

    cluster = Cluster(nodes(), GIVES)
    assert run(cluster, named("one", "a")) and not run(cluster, named("one", "b"))
    assert run(cluster, named("one", "b"), {"v": 2}) and run(cluster, named("two", "a"))


NEEDS = """
tasks:
  a: {run: a, outputs: {x: KIND}FIRST}
  b: {run: "b USE", cache: true, needs: [a]}
"""


@pytest.mark.parametrize(
    ("first", "kind", "use", "again"),
    [
        (", cache: true", "int", "", []),  # it has the same result before it
        ("", "int", "", ["a", "b"]),  # `a` runs each time, and who knows what it left for `b`
        ("", "int", "${{ tasks.a.outputs.x }}", ["a"]),  # all that it has of `a` is a value
        ("", "uri", "${{ tasks.a.outputs.x }}", ["a", "b"]),  # the same place may hold something else
        (", cache: {ttl: 1ms}", "int", "${{ tasks.a.outputs.x }}", ["a", "b"]),  # another result
    ],
)
def test_what_it_needs_counts(first: str, kind: str, use: str, again: list[str]) -> None:
    cluster = Cluster(nodes(), gives("1" if kind == "uri" else 1))
    document = from_yaml(NEEDS.replace("FIRST", first).replace("KIND", kind).replace("USE", use))
    assert run(cluster, document) == ["a", "b"]
    assert run(cluster, document) == again


def test_what_a_task_leaves_in_the_directory_of_its_workflow_is_there_for_no_other() -> None:
    cluster = Cluster(nodes(), GIVES)
    document = task("run: a > $FFD_RUN_DIR/a")
    assert run(cluster, document) and run(cluster, document)


def test_all_that_a_program_may_have_asked_for_counts() -> None:
    """`ffd.params()` and `ffd.get_input()` stand in no document."""
    cluster = Cluster(nodes(), GIVES)
    document = task("run: a", "params: {lr: 1, other: x}")
    cluster.send(submit(document))
    cluster.send(InputsRead(AttemptId(1, "t", 0, 1)))
    cluster.run()
    assert not run(cluster, document) and run(cluster, document, {"lr": 2})
    assert not run(cluster, document, {"lr": 3}), "the last program did not ask"


# -------------------------------------------------------------------------------------------------------- when, where


def test_it_takes_no_room_and_waits_for_nobody() -> None:
    """Where nothing fits, behind a `max_parallel`, and in a workflow that is suspended meanwhile."""
    document = task('run: "a ${{ item }}", foreach: [1, 2, 3], max_parallel: 1, resources: {gpus: 1}')
    cluster = Cluster((Node("n1", gpu_count=1, slot_count=9),), GIVES)
    assert len(run(cluster, document)) == 3
    cluster.send(submit(task("run: b, resources: {gpus: 1}")), submit(document))
    assert cluster.final_states[3]["t"] == "succeeded", "at once, while the other holds the GPU"


def test_in_portions_and_over_restarts() -> None:
    """Items of which a result may be known are nowhere else until that is looked up."""
    document = task('run: "a ${{ item }}", foreach: "${{ range(params.n) }}", max_parallel: 2', "params: {n: 9}")
    cluster = Cluster(nodes(), GIVES, limits=Limits(portion_count=4))
    assert len(run(cluster, document)) == 9
    before = len(cluster.event_log)
    cluster.send(submit(document, {"n": 30}))
    cluster.restart()
    cluster.send(Suspend(workflow=2))
    cluster.restart()
    cluster.send(Resume(workflow=2))
    cluster.run()
    assert sorted(ran(cluster, before)) == sorted(f"t{number}" for number in range(9, 30))
    assert cluster.states(2)["t"] == "succeeded"


def test_cancelled_before_it_was_looked_up() -> None:
    document = task('run: "a ${{ item }}", foreach: "${{ range(20) }}"')
    cluster = Cluster(nodes(), GIVES, limits=Limits(portion_count=4))
    run(cluster, document)
    cluster.send(submit(document), Cancel(workflow=2))
    cluster.run()
    assert cluster.states(2)[""] == "cancelled"


def test_a_retry_keeps_what_it_has_and_looks_the_rest_up() -> None:
    document = from_yaml("""
defaults: {cache: true}
tasks:
  a: {run: a}
  b: {run: b, needs: [a]}
  c: {run: c, needs: [b]}
""")
    cluster = Cluster(nodes(), {"b#1": Behaviour(exit_code=1)})
    assert run(cluster, document) == ["a", "b"]
    assert run(cluster, document) == ["b"]
    before = len(cluster.event_log)
    cluster.send(Retry(workflow=2))
    cluster.run()
    assert ran(cluster, before) == ["b", "c"]
    before = len(cluster.event_log)
    cluster.send(Retry(workflow=1))
    cluster.run()
    assert ran(cluster, before) == [], "the second workflow made all that was missing"


# ---------------------------------------------------------------------------------------------------------- how long


def test_a_result_is_too_old_after_its_time() -> None:
    cluster = Cluster(nodes(), GIVES)
    document = from_yaml("tasks: {t: {run: a, cache: {ttl: 1h}}}")
    assert run(cluster, document)
    cluster.now_ms += 3_500_000
    assert not run(cluster, document)
    cluster.now_ms += 3_500_000
    assert run(cluster, document), "its age counts from when it was made, not from when it was used"
    assert not run(cluster, document)


@pytest.mark.parametrize("limits", [Limits(results_count=2), Limits(results_bytes=700)])
def test_the_oldest_make_room(limits: Limits) -> None:
    cluster = Cluster(nodes(), gives("y" * 200), limits=limits)
    for name in "abc":
        assert run(cluster, task(f"run: {name}"))
    assert not run(cluster, task("run: c")) and not run(cluster, task("run: b"))
    assert run(cluster, task("run: a"))
    assert len(cluster.state.result_cache) == 2
    assert cluster.ledger.compare(cluster.state) == []


def test_a_result_that_is_larger_than_all_room_is_not_kept() -> None:
    cluster = Cluster(nodes(), gives("y" * 500), limits=Limits(results_bytes=300))
    assert run(cluster, task("run: a, outputs: {x: string}")) and run(cluster, task("run: a, outputs: {x: string}"))
    assert not len(cluster.state.result_cache)


@pytest.mark.parametrize(
    ("changed", "runs"),
    [
        ({}, False),
        ({"/other": ""}, False),
        ({"/m": "0"}, False),  # long before this result
        ({"/m": ""}, True),
        ({"/m": "99999999999999"}, True),
        ({"/": "1"}, False),  # too many of older results to be named
        ({"/": "99999999999999"}, True),
        ({"/": ""}, True),
    ],
)
def test_a_result_whose_artifact_is_gone_or_changed_is_none(changed: dict[str, str], runs: bool) -> None:
    cluster = Cluster(nodes(), gives({"uri": "/m", "size": 1, "sha256": "0"}))
    document = task("run: a, artifacts: {x: {path: /m}}")
    assert run(cluster, document)
    assert bool(run(cluster, document, file_digests=changed)) == runs


@pytest.mark.parametrize("value", [{"uri": "s3://b/x", "size": 1}, {"uri": ["s3://b/x"], "size": 1}])
def test_an_output_that_looks_like_an_artifact_cannot_be_lost(value: Any) -> None:
    outputs = {"x": value, "m": {"uri": "/m", "size": 1, "sha256": "0"}}
    cluster = Cluster(nodes(), lambda attempt, rank: Behaviour(outputs=outputs))
    document = task("run: a, outputs: {x: json}, artifacts: {m: {path: /m}}")
    assert run(cluster, document)
    assert not run(cluster, document, file_digests={"s3://b/x": ""})


def test_who_reads_where_an_artifact_is_needs_the_same_result() -> None:
    cluster = Cluster(nodes(), gives({"uri": "/m", "size": 1, "sha256": "0"}))
    needs = """
tasks:
  a: {run: a, artifacts: {x: {path: /m}}}
  b: {run: "b ${{ tasks.a.artifacts.x.uri }}", cache: CACHE}
"""
    for cache, again in (("true", ["a", "b"]), ("{key: ['${{ tasks.a.artifacts.x.sha256 }}']}", ["a"])):
        document = from_yaml(needs.replace("CACHE", cache))
        assert run(cluster, document) == ["a", "b"]
        assert run(cluster, document) == again


def test_nothing_is_noted_of_tasks_without_it() -> None:
    cluster = Cluster(nodes(), GIVES)
    run(cluster, msgspec.structs.replace(task("run: a"), tasks=(Task("t", "run", script="a"),)))
    assert not [event for _, event in cluster.event_log if isinstance(event, ev.ResultKept)]
    assert Cache() == Cache(key=(), files=(), ttl_ms=0)
