"""Test that each copy of a sub-workflow has its own run directory, `finally` tasks, state and params."""

from typing import Any

import pytest
from msgspec.structs import replace

from ffd.api.submit.capability_warnings import capability_warnings
from ffd.compiler.source import compile_source
from ffd.core.commands import Cancel, Retry
from ffd.core.events import TaskEnded
from ffd.core.spec import Spec
from ffd.core.state.apply import State
from ffd.plugins.runtime.kubernetes.capabilities import capabilities_of
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.testing.builders import attempt, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views import why, workflows
from ffd.views.public_events import FORMS

FAILS = Behaviour(exit_code=1)
DOCUMENTS = {
    "fit.yaml": b"tasks: {fit: {run: fit}}",
    "load.yaml": b"tasks: {load: {run: load}}",
    "folds.yaml": b"tasks: {load: {use: load.yaml}, fold: {use: fit.yaml, foreach: [1]}}\nfinally: {tidy: {run: x}}",
    "deploy.yaml": b"""
params: {gpus: 0, wanted: true}
tasks:
  switch: {run: switch, when: params.wanted, resources: {gpus: "${{ params.gpus }}"}}
finally:
  report: {command: ["${{ run.state }}"]}
""",
}


def spec_of(text: str) -> Spec:
    compiled = compile_source(text.encode(), "main.yaml", documents=DOCUMENTS)
    assert compiled.spec is not None, compiled.faults
    return compiled.spec


def run(spec: Spec, script: dict[str, Behaviour] | None = None) -> Cluster:
    cluster = Cluster(nodes(), script)
    cluster.send(submit(spec))
    cluster.run()
    return cluster


def run_dirs(cluster: Cluster) -> dict[str, str]:
    return {attempt.task: launch.run_subdir for attempt, launch in cluster.launch_requests.items()}


def reports(cluster: Cluster) -> dict[str, str]:
    """Return the `run.state` that each `report` task saw."""
    launches = cluster.launch_requests.items()
    return {attempt.task: launch.argv[0] for attempt, launch in launches if attempt.task.endswith("report")}


@pytest.mark.parametrize(
    ("tasks", "expected"),
    [
        ("a: {use: fit.yaml}, b: {use: load.yaml}, c: {run: c}", {"a__fit": "", "b__load": "", "c": ""}),
        ("a: {use: fit.yaml, foreach: [1, 2]}", {"a_0__fit": "a_0", "a_1__fit": "a_1"}),
        ("a: {use: fit.yaml, foreach: [1, 2], share_run_dir: true}", {"a_0__fit": "", "a_1__fit": ""}),
        ("a: {use: fit.yaml, share_run_dir: true}, b: {use: fit.yaml}", {"a__fit": "", "b__fit": "b"}),
        (
            "a: {use: folds.yaml, foreach: [1], share_run_dir: true}",
            {"a_0__load__load": "", "a_0__fold_0__fit": "a_0__fold_0", "a_0__tidy": ""},
        ),
        ("a: {use: fit.yaml, matrix: {x: [1]}}", {"a_0__fit": "a_0"}),
        ("a: {use: fit.yaml}, b: {use: ./fit.yaml}", {"a__fit": "a", "b__fit": "b"}),
        ("a: {use: &same {tasks: {t: {run: t}}}}, b: {use: *same}", {"a__t": "a", "b__t": "b"}),
        ("a: {use: {tasks: {t: {run: t}}}}, b: {use: {tasks: {t: {run: u}}}}", {"a__t": "", "b__t": ""}),
        ("a: {use: folds.yaml}", {"a__load__load": "", "a__fold_0__fit": "a__fold_0", "a__tidy": ""}),
        (
            "a: {use: folds.yaml, foreach: [1]}",
            {"a_0__load__load": "a_0", "a_0__fold_0__fit": "a_0/fold_0", "a_0__tidy": "a_0"},
        ),
    ],
)
def test_copies_get_own_run_directories_and_a_single_use_shares_its_parents(tasks: str, expected: Any) -> None:
    assert run_dirs(run(spec_of(f"tasks: {{{tasks}}}"))) == expected


@pytest.mark.parametrize(
    ("choice", "report", "is_warned"),
    [
        ("", "command: [report]", True),
        ("", "call: 'a:b'", True),
        ("", "run: report", False),  # Its shell checks for files.
        ("", "command: [report], env: {DIR: $FFD_RUN_DIR/a_0/}", False),
        (", share_run_dir: true", "command: [report]", False),
        (", share_run_dir: false", "command: [report]", False),
    ],
)
def test_pod_that_cannot_look_for_the_files_of_copies_is_warned_at_submission(
    choice: str, report: str, is_warned: bool
) -> None:
    spec = spec_of(f"tasks:\n  a: {{use: fit.yaml, foreach: [1]{choice}}}\n  b: {{needs: [a], {report}}}")
    warnings = capability_warnings(spec, capabilities_of(KubernetesSettings(image="x", run_claim="runs")))
    assert ["`b`" in each and "share_run_dir: true" in each for each in warnings] == [True] * is_warned


@pytest.mark.parametrize(
    ("name", "shares", "other", "is_warned"),
    [
        ("model.pt", "true", "x", True),
        ("model.pt", "false", "x", False),
        ("model-${{ params.n }}.pt", "true", "x", False),
        ("data.csv", "true", "x $FFD_RUN_DIR/data.csv", False),
    ],
)
def test_file_that_sharing_copies_would_overwrite_gets_a_warning(
    name: str, shares: str, other: str, is_warned: bool
) -> None:
    inner = f"{{params: {{n: 0}}, tasks: {{t: {{run: 'fit $FFD_RUN_DIR/{name}'}}}}}}"
    text = f"tasks:\n  a: {{use: {inner}, foreach: [1, 2], share_run_dir: {shares}}}\n  b: {{run: {other}}}"
    warnings = compile_source(text.encode()).warnings
    assert any("the copies of `a` share" in each.message for each in warnings) == is_warned


def test_only_a_task_with_use_can_share_its_run_directory() -> None:
    (fault,) = compile_source(b"tasks: {a: {run: x, share_run_dir: true}}").faults
    assert "can only be used with `use`" in fault.message


def test_pod_of_a_copy_mounts_its_subdirectory_inside_the_run_directory() -> None:
    launch = run(spec_of("tasks: {a: {use: fit.yaml, foreach: [1]}}")).launch_requests[attempt("a_0__fit")]
    (container,) = pod_of(KubernetesSettings(image="x", run_claim="runs"), launch, 0, {})["spec"]["containers"]
    assert {"name": "FFD_RUN_DIR", "value": "/ffd/run/a_0"} in container["env"]
    assert [mount for mount in container["volumeMounts"] if mount["name"] == "run"] == [
        {"name": "run", "mountPath": "/ffd/run", "subPath": "1/run"},
        {"name": "run", "mountPath": "/ffd/run/a_0", "subPath": "1/run/a_0"},
    ]


def test_workflow_stored_by_an_older_release_keeps_its_run_directory() -> None:
    """This also holds after a retry with the workflow file, which must not discard any result."""
    spec = spec_of("tasks: {a: {use: folds.yaml, foreach: [1]}}")
    cluster = run(replace(spec, subworkflows=()), {"a_0__fold_0__fit#1": FAILS})
    cluster.send(Retry(workflow=1, mended=spec))
    cluster.restart()
    cluster.run()
    assert cluster.final_states[1][""] == "succeeded"
    assert {launch.run_subdir for launch in cluster.launch_requests.values()} == {""}
    assert attempt("a_0__load__load", 2) not in cluster.launch_requests


def test_retry_that_adds_a_second_use_keeps_the_directory_of_the_first() -> None:
    cluster = run(spec_of("tasks: {a: {use: fit.yaml}}"), {"a__fit#1": FAILS})
    cluster.send(Retry(workflow=1, mended=spec_of("tasks: {a: {use: fit.yaml}, b: {use: fit.yaml}}")))
    cluster.run()
    assert run_dirs(cluster) == {"a__fit": "", "b__fit": "b"}


@pytest.mark.parametrize("fail_fast", ["true", "false"])
@pytest.mark.parametrize(
    ("deploy", "expected"),
    [
        ("needs: [test]", {}),
        ("with: {gpus: 1}, when: 'false'", {}),
        ("needs: {test: done}, when: '1 / (tasks.test.attempts - 1) == 1'", {}),
        ("needs: {test: done}", {"deploy__report": "succeeded"}),
        ("with: {wanted: false}", {"deploy__report": "succeeded"}),
    ],
)
def test_finally_runs_only_if_the_subworkflow_started(fail_fast: str, deploy: str, expected: Any) -> None:
    spec = spec_of(f"fail_fast: {fail_fast}\ntasks: {{test: {{run: t}}, deploy: {{use: deploy.yaml, {deploy}}}}}")
    assert reports(run(spec, {"test": FAILS})) == expected


def test_finally_does_not_run_if_the_subworkflow_was_cancelled_in_the_queue() -> None:
    spec = spec_of("tasks: {queued: {use: deploy.yaml, with: {gpus: 1}}, running: {use: deploy.yaml}}")
    cluster = Cluster(nodes())
    cluster.send(submit(spec))
    cluster.run(500)
    cluster.send(Cancel(workflow=1))
    cluster.run()
    assert reports(cluster) == {"running__report": "cancelled"}


def test_run_state_is_that_of_the_tasks_in_the_same_file() -> None:
    spec = spec_of("""
fail_fast: true
tasks:
  outer:
    use:
      tasks: {d: {use: deploy.yaml, foreach: [1, 2, 3]}}
      finally: {report: {command: ["${{ run.state }}"]}}
  other: {use: deploy.yaml}
finally: {report: {command: ["${{ run.state }}"]}}
""")
    script = {"outer__d_1__switch": Behaviour(exit_code=1, run_ms=2_000), "outer__d_2__switch": Behaviour(run_ms=9_000)}
    assert reports(run(spec, script)) == {
        "outer__d_0__report": "succeeded",
        "outer__d_1__report": "failed",
        "outer__d_2__report": "cancelled",
        "outer__report": "failed",
        "other__report": "succeeded",
        "report": "failed",
    }


@pytest.mark.parametrize("fail_fast", ["true", "false"])
def test_a_failed_subworkflow_is_shown_as_failed(fail_fast: str) -> None:
    spec = spec_of(f"""
fail_fast: {fail_fast}
tasks:
  m_x: {{use: load.yaml}}
  m: {{use: folds.yaml, needs: [m_x]}}
  later: {{use: fit.yaml, needs: [m]}}
""")
    cluster = run(spec, {"m__fold_0__fit": FAILS})
    state = State.load(cluster.ledger.rows_of(1), cluster.limits, cluster.policy)
    pages = {page.name: page for page in workflows.task_pages(state, 1)}
    assert [name for name, page in pages.items() if page.state == "failed"] == ["m__fold_0__fit", "m__fold", "m"]
    assert pages["m"].cause is not None
    assert pages["m"].cause.message == "m__fold_0__fit failed"
    assert why.explain(state, 1, "m", -1, cluster.now_ms).headline == "failed: its task m__fold_0__fit failed"
    read_state = FORMS[TaskEnded].data["state"]  # type: ignore[union-attr]
    ended = {event.task: read_state(event) for event in cluster.of(TaskEnded)}
    assert ended == {name: page.state for name, page in pages.items()}


def test_retry_reruns_finally_only_in_the_copies_that_it_touches() -> None:
    spec = spec_of("""
fail_fast: false
tasks:
  d: {use: deploy.yaml, foreach: [1, 2, 3]}
  later: {use: deploy.yaml, needs: [d]}
""")
    cluster = run(spec, {"d_1__switch#1": FAILS, "d_2__report#1": FAILS})
    cluster.launch_requests.clear()
    cluster.send(Retry(workflow=1))
    cluster.run()
    assert reports(cluster) == dict.fromkeys(("d_1__report", "d_2__report", "later__report"), "succeeded")
    assert cluster.final_states[1][""] == "succeeded"


@pytest.mark.parametrize(
    ("parent", "copy", "fanout", "expected"),
    [
        ("run: echo > $FFD_RUN_DIR/data.csv", 'run: cat "$FFD_RUN_DIR"/data.csv', "foreach: [1, 2]", "data.csv"),
        ("run: cat $FFD_RUN_DIR/loss-*", "run: 'echo > $FFD_RUN_DIR/loss-${{ run.id }}'", "foreach: [1]", "loss-"),
        ("run: echo > $FFD_RUN_DIR/data.csv", "run: cat $FFD_RUN_DIR/data.csv", "", ""),
        ("run: echo > $FFD_RUN_DIR/data.csv", "run: cat $FFD_RUN_DIR/../data.csv", "foreach: [1, 2]", ""),
        (*["run: x, artifacts: {m: {path: $FFD_RUN_DIR/m}}"] * 2, "foreach: [1, 2]", ""),
    ],
)
def test_file_that_copies_cannot_share_with_their_parent_gets_a_warning(
    parent: str, copy: str, fanout: str, expected: str
) -> None:
    text = f"tasks: {{a: {{{parent}}}, b: {{use: {{tasks: {{t: {{{copy}}}}}}}, {fanout}}}}}"
    compiled = compile_source(text.encode(), "main.yaml")
    assert compiled.faults == ()
    assert [warning.message.split("`")[1] for warning in compiled.warnings] == [f"$FFD_RUN_DIR/{expected}"] * bool(
        expected
    )


def test_params_include_values_that_come_from_task_outputs() -> None:
    spec = spec_of("""
tasks:
  first: {run: first, outputs: {n: int}}
  a:
    with: {rate: "${{ tasks.first.outputs.n }}"}
    use:
      params: {rate: 0.5}
      tasks:
        t: {run: t}
        b:
          with: {twice: "${{ params.rate * 2.0 }}"}
          use: {params: {twice: 0.0, plain: x}, tasks: {t: {run: t}}}
""")
    cluster = Cluster(nodes(), {"first": Behaviour(outputs={"n": "7"})})
    cluster.send(submit(spec))
    cluster.run(1_500)
    params = {name: workflows.task_inputs(cluster.state, attempt(name))["params"] for name in ("a__t", "a__b__t")}
    assert params == {"a__t": {"rate": 7.0}, "a__b__t": {"twice": 14.0, "plain": "x"}}


WRITES_AND_READS = "a: {{run: fit --out $FFD_RUN_DIR/{0}}}, b: {{needs: [a], run: score $FFD_RUN_DIR/{0}}}"


@pytest.mark.parametrize(
    ("inner", "parent", "is_warned"),
    [
        (WRITES_AND_READS.format("model.pt"), "two: {use: two.yaml}", True),
        ("a: {run: x, artifacts: {m: {path: $FFD_RUN_DIR/model.pt}}}", "two: {use: two.yaml}", True),
        (WRITES_AND_READS.format("model.pt"), "two: {use: two.yaml, needs: [one]}", False),
        (WRITES_AND_READS.format("model.pt"), "two: {use: two.yaml, foreach: [1]}", False),
        (WRITES_AND_READS.format("model-$FFD_TASK"), "two: {use: two.yaml}", False),
        (WRITES_AND_READS.format("data"), "two: {use: two.yaml}, get: {run: get $FFD_RUN_DIR/data}", False),
        ("a: {run: cat $FFD_RUN_DIR/data}", "two: {use: two.yaml}", False),
    ],
)
def test_file_that_two_subworkflows_would_overwrite_gets_a_warning(inner: str, parent: str, is_warned: bool) -> None:
    wrappers = {f"{name}.yaml": f"tasks: {{{name}: {{use: inner.yaml}}}}".encode() for name in ("one", "two")}
    documents = {"inner.yaml": f"tasks: {{{inner}}}".encode(), **wrappers}
    compiled = compile_source(f"tasks: {{one: {{use: one.yaml}}, {parent}}}".encode(), "main.yaml", documents=documents)
    assert compiled.spec is not None
    assert any("`one` and `two` share" in warning.message for warning in compiled.warnings) == is_warned
