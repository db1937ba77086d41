"""The rules for `inputs`, `store` and `to`: validation, launch requests, the set-up phase, caching and warnings."""

from typing import Any

import anyio
import pytest

from ffd.api.submit.capability_warnings import capability_warnings
from ffd.api.submit.staging_checks import check_staging, staging_needs
from ffd.compiler.source import compile_source
from ffd.core import events as ev
from ffd.core.effects import Staging
from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaSetUp, ReplicaStarted
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities
from ffd.plugins.runtime.kubernetes.runtime import KubernetesRuntime
from ffd.plugins.support.simulated_task import behavior_from_env
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

URI = f"ffd://default/{'a' * 64}"
PRODUCER = "p: {run: a, artifacts: {kept: {path: k, store: true}, plain: {path: /p}}}"


def simulated() -> Cluster:
    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        return Behaviour(outputs=dict(behavior_from_env(cluster.launch_requests[attempt], rank).outputs))

    cluster = Cluster(nodes(), behave)
    return cluster


def run(cluster: Cluster, *tasks: str) -> Cluster:
    cluster.send(submit(from_yaml("name: w\ntasks:\n" + "".join(f"  {task}\n" for task in tasks)), base_dir="/home"))
    cluster.run()
    return cluster


@pytest.mark.parametrize(
    ("fields", "severity", "message"),
    [
        ("inputs: {../x: s3://bucket/k}", "error", "expected a relative path"),
        ("inputs: {/x: s3://bucket/k}", "error", "expected a relative path"),
        ("inputs: {x: s3://bucket/k, x/y: s3://bucket/k}", "error", "overlaps"),
        ("inputs: {x: s3://bucket/k}, files: {x/y: text}", "error", "overlaps"),
        ("inputs: {x: s3://bucket/k}, workdir: /data", "error", "private working directory"),
        ("inputs: {x: [s3://bucket/../k]}", "error", "expected a URI such as s3://"),
        ("inputs: {x: ffd://default/abc}", "error", "expected ffd://PROJECT/DIGEST"),
        ("inputs: {x: /data/x}", "error", "expected a run:, ffd://, s3://, gs:// or az:// URI"),
        ("inputs: {x: '${{ tasks.p.artifacts.plain.uri }}'}", "error", "needs a stored artifact"),
        ("artifacts: {m: {uri: s3://bucket/k, store: true}}", "error", "cannot have `store`"),
        ("artifacts: {m: {path: m, store: true, to: s3://bucket/k}}", "error", "got both"),
        ("artifacts: {m: {path: m, to: ftp://bucket/k}}", "error", "expected a URI such as s3://"),
        ("foreach: [1, 2], artifacts: {m: {path: m, to: s3://bucket/k}}", "error", "copy to the same URI"),
        ("inputs: {x: s3://bucket/k}, cache: true", "warning", "`cache` has no effect"),
        ("inputs: {x: gs://bucket/k}, cache: true", "warning", "`cache` has no effect"),
        ("inputs: {x: az://bucket/k}, cache: true", "warning", "`cache` has no effect"),
        ("run: 'cat \"${{ tasks.p.artifacts.kept.uri }}\"'", "warning", "cannot open as a file"),
    ],
)
def test_mistakes_are_reported_at_submission(fields: str, severity: str, message: str) -> None:
    action = "" if fields.startswith("run") else "run: a, "
    compiled = compile_source(f"tasks:\n  {PRODUCER}\n  t: {{{action}{fields}}}".encode(), "w.yaml", "yaml")
    (fault,) = compiled.faults if severity == "error" else compiled.warnings
    assert message in fault.message and (compiled.spec is None) == (severity == "error")


def test_only_staged_tasks_get_staging_and_inputs_make_the_directory_private() -> None:
    reader = f"t: {{run: a, env: {{A: b}}, inputs: {{x: '${{{{ [tasks.p.artifacts.kept.uri] }}}}', y: [{URI}]}}}}"
    launches = {
        key.task: each for key, each in run(simulated(), PRODUCER, reader, "u: {run: a}").launch_requests.items()
    }
    assert (launches["p"].staging, launches["p"].base_dir) == (Staging(stored={"kept": ""}), "/home")
    assert launches["u"].staging is None
    assert (launches["t"].env, launches["t"].base_dir, launches["t"].inputs) == ({"A": "b"}, "", ())
    inputs = launches["t"].staging.inputs
    assert inputs["y/0"] == URI and [uri[:14] for uri in inputs["x"]] == ["ffd://default/"]


def test_stored_artifacts_pass_into_and_out_of_a_sub_workflow() -> None:
    inner = (
        "{params: {src: ''}, tasks: {fit: {run: a, inputs: {x: '${{ params.src }}'}, "
        "artifacts: {m: {path: m, store: true}}}}}"
    )
    use = f"s: {{use: {inner}, with: {{src: '${{{{ tasks.p.artifacts.kept.uri }}}}'}}}}"
    cluster = run(simulated(), PRODUCER, use, "t: {run: a, inputs: {x: '${{ tasks.s.artifacts.m.uri }}'}}")
    assert set(cluster.final_states[1].values()) == {"succeeded"}
    assert [key.task for key, each in cluster.launch_requests.items() if each.staging.inputs] == ["s__fit", "t"]


@pytest.mark.parametrize("set_up_ranks", [(0,), (1, 0)])
def test_an_attempt_runs_only_when_all_replicas_are_set_up(set_up_ranks: tuple[int, ...]) -> None:
    cluster, attempt = Cluster(nodes()), AttemptId(1, "t", 0, 1)
    cluster.send(submit(from_yaml(f"tasks:\n  t: {{run: a, gang: 2, inputs: {{x: {URI}}}}}")))
    cluster.send(*(ReplicaStarted(attempt, rank, precedes_setup=True) for rank in (0, 1)))
    assert not cluster.of(ev.AttemptRunning)
    cluster.send(*(ReplicaSetUp(attempt, rank) for rank in set_up_ranks * 2))
    assert len(cluster.of(ev.AttemptRunning)) == len(set_up_ranks) - 1


def test_a_slow_set_up_exceeds_the_start_timeout() -> None:
    cluster = Cluster(nodes(), lambda attempt, rank: Behaviour(start_ms=5_000))
    run(cluster, f"t: {{run: a, timeout: {{start: 1s}}, inputs: {{x: {URI}}}}}")
    assert cluster.of(ev.AttemptEnded)[0].cause.message == "not all replicas were set up in time"


@pytest.mark.parametrize(
    ("first", "second", "runs_count"),
    [
        (f"cache: true, inputs: {{x: {URI}}}", "", 1),
        (f"cache: true, inputs: {{x: {URI}}}", f"cache: true, inputs: {{x: {URI[:-1]}b}}", 2),
        ("cache: true, inputs: {x: \"${{ ['s3://bucket/k'] }}\"}", "", 2),
        ("cache: true, artifacts: {m: {path: m, to: s3://bucket/k}}", "", 2),
        ("cache: {key: [1]}, inputs: {x: s3://bucket/k}, artifacts: {m: {path: m, to: s3://bucket/m}}", "", 1),
        ("cache: {key: [1]}, artifacts: {m: {path: m, store: true}}", "", 1),
        (
            "cache: {key: [1]}, artifacts: {m: {path: m, store: true}}",
            "cache: {key: [1]}, artifacts: {m: {path: m}}",
            2,
        ),
        (
            "cache: {key: [1]}, artifacts: {m: {path: m}}",
            "cache: {key: [1]}, artifacts: {m: {path: m, store: true}}",
            2,
        ),
    ],
)
def test_a_result_is_reused_only_for_the_same_data(first: str, second: str, runs_count: int) -> None:
    cluster = run(run(simulated(), f"t: {{run: a, {first}}}"), f"t: {{run: a, {second or first}}}")
    assert len(cluster.of(ev.AttemptRunning)) == runs_count


def test_items_must_not_copy_to_one_uri() -> None:
    task = "t: {run: a, foreach: [1, 2], artifacts: {m: {path: 'm${{ item }}', to: 's3://bucket/${{ run.id }}'}}}"
    assert run(simulated(), task).final_states[1]["t"] == "failed"


@pytest.mark.parametrize(
    ("fields", "has_code", "warning"),
    [
        ("artifacts: {m: {path: m}}", False, "would be deleted with the pod"),
        ("artifacts: {m: {path: m}}, volumes: [{claim: c, mount: /c}]", True, "would be deleted with the pod"),
        ("artifacts: {m: {path: m}}, volumes: [{claim: c, mount: /c}], workdir: /c", True, ""),
        ("artifacts: {m: {path: m, store: true}}, cache: true", True, ""),
        ("env: {A: $FFD_RUN_DIR/a}", False, "$FFD_RUN_DIR is not set"),
        ("checkpoint: true", False, ""),
        ("checkpoint: {path: 's3://bucket/k'}", False, ""),
        ("checkpoint: {path: /c/k}, volumes: [{claim: c, mount: /c}]", False, ""),
        ("checkpoint: {path: k}, volumes: [{claim: c, mount: /c}], workdir: /c", True, ""),
    ],
)
def test_a_submission_warns_about_files_that_a_pod_loses(fields: str, has_code: bool, warning: str) -> None:
    spec, pods = from_yaml(f"tasks:\n  t: {{run: a, image: i, {fields}}}"), KubernetesRuntime.capabilities(None)
    needs = staging_needs(spec, pods)
    warnings = (needs.code_warnings if has_code else needs.warnings) + capability_warnings(spec, pods)
    assert [warning in text for text in warnings] == [True] * bool(warning)


@pytest.mark.parametrize(("fields", "has_code"), [("", True), ("artifacts: {m: {path: m, store: true}}", False)])
def test_a_runtime_without_staging_rejects_the_workflow(fields: str, has_code: bool) -> None:
    needs = staging_needs(from_yaml(f"tasks:\n  t: {{run: a, {fields}}}"), Capabilities())
    engine: Any = None
    with pytest.raises(Refusal, match=r"does not support the task wrapper, which .+ needs"):
        anyio.run(check_staging, engine, Capabilities(), needs, "default", {}, has_code)


def test_a_task_with_inputs_is_warned_that_it_cannot_see_local_scripts() -> None:
    spec = from_yaml(f"tasks:\n  t: {{run: python train.py, inputs: {{x: {URI}}}}}")
    needs = staging_needs(spec, Capabilities())
    assert "add `code: .`" in needs.warnings[0] and not needs.code_warnings
