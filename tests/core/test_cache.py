"""Tests for `cache`: the contents of the cache key, lookups, expiry and eviction."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from ffd.core import events as ev
from ffd.core.commands import Cancel, Resume, Retry, Suspend
from ffd.core.limits import Limits
from ffd.core.model import AttemptId, Node
from ffd.core.reports import InputsRead
from ffd.core.spec import Cache, Spec, Task
from ffd.core.workflow.same_work import PROGRAM_FIELDS, TEMPLATE_FIELDS
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster


def script_with_output(value: Any) -> Callable[[AttemptId, int], Behaviour]:
    """Return a script in which every attempt sets output `x` to `value`."""
    return lambda attempt, rank: Behaviour(outputs={"x": value})


SCRIPT = script_with_output(1)


def run(cluster: Cluster, document: Spec, params: dict[str, Any] | None = None, **fields: Any) -> list[str]:
    """Submit a workflow, run it to completion, and return the items that were executed."""
    before = len(cluster.event_log)
    cluster.send(submit(document, params, **fields))
    cluster.run()
    return executed_items(cluster, before)


def executed_items(cluster: Cluster, before: int = 0) -> list[str]:
    admitted = [event.attempt for _, event in cluster.event_log[before:] if isinstance(event, ev.ItemAdmitted)]
    return [f"{attempt.task}{attempt.item or ''}" for attempt in admitted]


def task(fields: str, before: str = "") -> Spec:
    """Build a spec with a single cached task, `t`."""
    return from_yaml(f"{before}\ntasks:\n  t: {{cache: true, {fields}}}\n")


# ------------------------------------------------------------------------------------------------------ cache keys

SAME_KEY = {  # Changes that keep the cache key.
    "resources": ("run: a", "run: a, resources: {cpus: 1}"),
    "retry": ("run: a", "run: a, retry: 3, timeout: 1h"),
    "grace": ("run: a, checkpoint: true", "run: a, checkpoint: {grace: 1s}"),
    "order of variables": ("run: a, env: {A: b, C: d}", "run: a, env: {C: d, A: b}"),
    "same item": ('run: "a ${{ item }}", foreach: [x]', 'run: "a ${{ item }}", foreach: [x]'),
    "failure": ("run: a", "run: a, allow_failure: true"),
}
DIFFERENT_KEY = {  # Changes that produce a different cache key.
    "script": ("run: a", "run: b"),
    "environment": ("run: a, env: {A: b}", "run: a, env: {A: c}"),
    "argument": ("command: [a, b]", "command: [a, c]"),
    "image": ("run: a, image: x", "run: a, image: y"),
    "scratch volume": ("run: a", "run: a, volumes: [{mount: /app, scratch: true}]"),
    "file": ("run: a, files: {f: x}", "run: a, files: {f: y}"),
    "call": ("call: 'm:f', with: {a: 1}", "call: 'm:f', with: {a: 2}"),
    "gang": ("run: a, gang: 2", "run: a, gang: 3"),
    "outputs": ("run: a", "run: a, outputs: {x: int}"),
    "secret": ("run: a, secrets: {K: a}", "run: a, secrets: {K: b}"),
    "directory": ("run: a, workdir: /a", "run: a, workdir: /b"),
    "checkpoint": ("run: a, checkpoint: {path: /a}", "run: a, checkpoint: {path: /b}"),
    "item value": ('run: "a ${{ item }}", foreach: [x]', 'run: "a ${{ item }}", foreach: [y]'),
    "item value without an expression": ("run: a, foreach: [x]", "run: a, foreach: [y]"),
    "item index": ('run: "a ${{ item }} $FFD_ITEM", foreach: [x]', 'run: "a ${{ item }}", foreach: [x]'),
}


@pytest.mark.parametrize("case", SAME_KEY)
def test_execution_settings_do_not_affect_the_cache_key(case: str) -> None:
    first, second = SAME_KEY[case]
    cluster = Cluster(nodes(), SCRIPT)
    assert run(cluster, task(first)) and not run(cluster, task(second))


@pytest.mark.parametrize("case", DIFFERENT_KEY)
def test_task_definition_affects_the_cache_key(case: str) -> None:
    first, second = DIFFERENT_KEY[case]
    cluster = Cluster(nodes(3), SCRIPT)
    assert run(cluster, task(first)) and run(cluster, task(second))
    assert not run(cluster, task(first)), "both results are cached"


def test_the_marks_name_the_fields_that_a_key_hashes() -> None:
    """Stored keys depend on the order of `PROGRAM_FIELDS`. A new template also needs its place in `RenderedTask`."""
    assert PROGRAM_FIELDS == ("name", "kind", "script", "function", "image", "outputs", "volumes", "secrets")
    assert set(TEMPLATE_FIELDS) == {"argv", "with_", "env", "files", "file_names", "workdir", "bindings"}


def test_items_keep_cached_results_when_their_index_changes() -> None:
    cluster = Cluster(nodes(), SCRIPT)
    document = task('run: "a ${{ item }}", foreach: "${{ params.of }}"', "params: {of: [b, c]}")
    assert run(cluster, document) == ["t", "t1"]
    assert run(cluster, document, {"of": ["a", "b", "c"]}) == ["t"]


def test_cache_is_scoped_to_project_and_directory() -> None:
    cluster = Cluster(nodes(), SCRIPT)
    assert run(cluster, task("run: a"), base_dir="/a")
    assert run(cluster, task("run: a"), base_dir="/b") and run(cluster, task("run: a"), base_dir="/a", project="other")
    assert not run(cluster, task("run: a"), base_dir="/a")


def test_files_are_keyed_by_digest_and_a_missing_digest_is_a_miss() -> None:
    cluster = Cluster(nodes(), SCRIPT)
    document = from_yaml("tasks: {t: {run: python train.py, cache: {files: [train.py]}}}")
    assert run(cluster, document, file_digests={"train.py": "1"}) and run(cluster, document)
    assert not run(cluster, document, file_digests={"train.py": "1"})
    assert run(cluster, document, file_digests={"train.py": "2"}) and run(cluster, document)


def test_explicit_key_replaces_the_definition_within_one_workflow_name() -> None:
    def named(name: str, script: str) -> Spec:
        return from_yaml(
            f"name: {name}\nparams: {{v: 1}}\ntasks: {{t: {{run: {script}, cache: {{key: ['${{{{ params.v }}}}']}}}}}}"
        )

    cluster = Cluster(nodes(), SCRIPT)
    assert run(cluster, named("one", "a")) and not run(cluster, named("one", "b"))
    assert run(cluster, named("one", "b"), {"v": 2}) and run(cluster, named("two", "a"))


NEEDS = """
tasks:
  a: {run: a, outputs: {x: KIND}FIRST}
  b: {run: "b USE", cache: true, needs: [a]}
"""


@pytest.mark.parametrize(
    ("first", "kind", "use", "rerun"),
    [
        (", cache: true", "int", "", []),  # The upstream result is also a cache hit.
        ("", "int", "", ["a", "b"]),  # `a` runs every time and may have side effects that `b` relies on.
        ("", "int", "${{ tasks.a.outputs.x }}", ["a"]),  # `b` uses only an output value of `a`.
        ("", "uri", "${{ tasks.a.outputs.x }}", ["a", "b"]),  # The content at the URI may have changed.
        (", cache: {ttl: 1ms}", "int", "${{ tasks.a.outputs.x }}", ["a", "b"]),  # The upstream result expired.
    ],
)
def test_dependencies_affect_the_cache_key(first: str, kind: str, use: str, rerun: list[str]) -> None:
    cluster = Cluster(nodes(), script_with_output("1" if kind == "uri" else 1))
    document = from_yaml(NEEDS.replace("FIRST", first).replace("KIND", kind).replace("USE", use))
    assert run(cluster, document) == ["a", "b"]
    assert run(cluster, document) == rerun


@pytest.mark.parametrize("fields", ["run: a > $FFD_RUN_DIR/a", "call: 'm:f', with: {paths: [$FFD_RUN_DIR/a]}"])
def test_task_that_uses_the_run_directory_is_not_reused_by_other_workflows(fields: str) -> None:
    cluster = Cluster(nodes(), SCRIPT)
    document = task(fields)
    assert run(cluster, document) and run(cluster, document)


@pytest.mark.parametrize(
    ("confidential", "cache", "runs_again"),
    [("true", "true", False), ("false", "true", True), ("false", "{key: [v1]}", False)],
)
def test_a_result_that_may_contain_a_secrets_value_is_not_reused(confidential, cache, runs_again) -> None:
    cluster = Cluster(nodes(), SCRIPT)
    secrets = f"{{B: {{name: s3/bucket, confidential: {confidential}}}}}"
    document = from_yaml(f"tasks:\n  t: {{run: a, cache: {cache}, secrets: {secrets}}}\n")
    assert run(cluster, document)
    assert bool(run(cluster, document)) is runs_again


def test_reading_inputs_through_the_sdk_adds_them_to_the_cache_key() -> None:
    """Calls to `ffd.params()` and `ffd.get_input()` are not visible in the workflow file."""
    cluster = Cluster(nodes(), SCRIPT)
    document = task("run: a", "params: {lr: 1, other: x}")
    cluster.send(submit(document))
    cluster.send(InputsRead(AttemptId(1, "t", 0, 1)))
    cluster.run()
    assert not run(cluster, document) and run(cluster, document, {"lr": 2})
    assert not run(cluster, document, {"lr": 3}), "the previous run did not read its inputs"


# ------------------------------------------------------------------------------------------------------------ lookups


def test_cache_hit_needs_no_capacity() -> None:
    """Cache hits complete even when the cluster is full, and are not limited by `max_parallel`."""
    document = task('run: "a ${{ item }}", foreach: [1, 2, 3], max_parallel: 1, resources: {gpus: 1}')
    cluster = Cluster((Node("n1", gpu_count=1, slot_count=9),), SCRIPT)
    assert len(run(cluster, document)) == 3
    cluster.send(submit(task("run: b, resources: {gpus: 1}")), submit(document))
    assert cluster.final_states[3]["t"] == "succeeded", "the cache hit does not wait for the GPU"


def test_batched_lookups_survive_restarts() -> None:
    """An item is not queued until its cache lookup has finished."""
    document = task('run: "a ${{ item }}", foreach: "${{ range(params.n) }}", max_parallel: 2', "params: {n: 9}")
    cluster = Cluster(nodes(), SCRIPT, limits=Limits(portion_count=4))
    assert len(run(cluster, document)) == 9
    before = len(cluster.event_log)
    cluster.send(submit(document, {"n": 30}))
    cluster.restart()
    cluster.send(Suspend(workflow=2))
    cluster.restart()
    cluster.send(Resume(workflow=2))
    cluster.run()
    assert sorted(executed_items(cluster, before)) == sorted(f"t{number}" for number in range(9, 30))
    assert cluster.states(2)["t"] == "succeeded"


def test_workflow_can_be_cancelled_before_its_cache_lookups() -> None:
    document = task('run: "a ${{ item }}", foreach: "${{ range(20) }}"')
    cluster = Cluster(nodes(), SCRIPT, limits=Limits(portion_count=4))
    run(cluster, document)
    cluster.send(submit(document), Cancel(workflow=2))
    cluster.run()
    assert cluster.states(2)[""] == "cancelled"


def test_retry_keeps_succeeded_tasks_and_looks_up_the_rest() -> None:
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
    assert executed_items(cluster, before) == ["b", "c"]
    before = len(cluster.event_log)
    cluster.send(Retry(workflow=1))
    cluster.run()
    assert executed_items(cluster, before) == [], "the second workflow cached the missing results"


# ----------------------------------------------------------------------------------------------- expiry and eviction


def test_cached_result_expires_after_its_ttl() -> None:
    cluster = Cluster(nodes(), SCRIPT)
    document = from_yaml("tasks: {t: {run: a, cache: {ttl: 1h}}}")
    assert run(cluster, document)
    cluster.now_ms += 3_500_000
    assert not run(cluster, document)
    cluster.now_ms += 3_500_000
    assert run(cluster, document), "a cache hit does not extend the TTL"
    assert not run(cluster, document)


@pytest.mark.parametrize("limits", [Limits(results_count=2), Limits(results_bytes=900)])
def test_oldest_results_are_evicted_first(limits: Limits) -> None:
    cluster = Cluster(nodes(), script_with_output("y" * 200), limits=limits)
    for name in "abc":
        assert run(cluster, task(f"run: {name}"))
    assert not run(cluster, task("run: c")) and not run(cluster, task("run: b"))
    assert run(cluster, task("run: a"))
    assert len(cluster.state.result_cache) == 2
    assert cluster.ledger.compare(cluster.state) == []


def test_result_larger_than_the_cache_is_not_stored() -> None:
    cluster = Cluster(nodes(), script_with_output("y" * 500), limits=Limits(results_bytes=300))
    assert run(cluster, task("run: a, outputs: {x: string}")) and run(cluster, task("run: a, outputs: {x: string}"))
    assert not len(cluster.state.result_cache)


@pytest.mark.parametrize(("stale", "runs"), [(set(), False), ({"/other"}, False), ({"/m"}, True)])
def test_deleted_or_modified_artifact_invalidates_the_cached_result(stale: set[str], runs: bool) -> None:
    cluster = Cluster(nodes(), script_with_output({"uri": "/m", "size": 1, "sha256": "0"}))
    document = task("run: a, artifacts: {x: {path: /m}}")
    assert run(cluster, document)
    cluster.stale_paths = stale
    assert bool(run(cluster, document)) == runs


@pytest.mark.parametrize("value", [{"uri": "s3://b/x", "size": 1}, {"uri": ["s3://b/x"], "size": 1}])
def test_json_output_that_resembles_an_artifact_does_not_invalidate_the_result(value: Any) -> None:
    outputs = {"x": value, "m": {"uri": "/m", "size": 1, "sha256": "0"}}
    cluster = Cluster(nodes(), lambda attempt, rank: Behaviour(outputs=outputs))
    document = task("run: a, outputs: {x: json}, artifacts: {m: {path: /m}}")
    assert run(cluster, document)
    cluster.stale_paths = {"s3://b/x"}
    assert not run(cluster, document)


def test_reading_an_artifact_uri_ties_the_cache_key_to_the_upstream_result() -> None:
    cluster = Cluster(nodes(), script_with_output({"uri": "/m", "size": 1, "sha256": "0"}))
    needs = """
tasks:
  a: {run: a, artifacts: {x: {path: /m}}}
  b: {run: "b ${{ tasks.a.artifacts.x.uri }}", cache: CACHE}
"""
    for cache, rerun in (("true", ["a", "b"]), ("{key: ['${{ tasks.a.artifacts.x.sha256 }}']}", ["a"])):
        document = from_yaml(needs.replace("CACHE", cache))
        assert run(cluster, document) == ["a", "b"]
        assert run(cluster, document) == rerun


def test_results_of_uncached_tasks_are_not_stored() -> None:
    cluster = Cluster(nodes(), SCRIPT)
    run(cluster, msgspec.structs.replace(task("run: a"), tasks=(Task("t", "run", script="a"),)))
    assert not [event for _, event in cluster.event_log if isinstance(event, ev.ResultKept)]
    assert Cache() == Cache(key=(), files=(), ttl_ms=0)
