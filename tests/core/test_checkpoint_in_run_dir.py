"""Test that `checkpoint.path` expands a leading $FFD_RUN_DIR, and warns about any other variable."""

import pytest
from msgspec.structs import replace

from ffd.compiler.source import compile_source
from ffd.core.effects import Launch
from ffd.core.spec import Checkpoint, Spec
from ffd.core.workflow.retries.spec_diff import diff_spec
from ffd.plugins.runtime.kubernetes.manifest.pod_layout import checkpoint_path
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Cluster


def workflow(path: str) -> str:
    return "{params: {p: x}, tasks: {t: {run: a, checkpoint: {path: '" + path + "'}}}}"


def launches(spec: Spec) -> list[Launch]:
    cluster = Cluster(nodes(), {})
    cluster.send(submit(spec))
    cluster.run()
    return list(cluster.launch_requests.values())


@pytest.mark.parametrize(
    ("path", "expanded"),
    [
        ("$FFD_RUN_DIR", "/run"),
        ("${FFD_RUN_DIR}/out", "/run/out"),
        ("$FFD_RUN_DIR/${{ params.p }}", "/run/x"),
        ("$FFD_RUN_DIR/$FFD_ITEM", "/run/$FFD_ITEM"),
        ("$FFD_RUN_DIRS/out", "$FFD_RUN_DIRS/out"),
        ("${{ params.p }}/$FFD_RUN_DIR", "x/$FFD_RUN_DIR"),
        ("$HOME/out", "$HOME/out"),
    ],
)
def test_every_variable_is_expanded_or_reported(path: str, expanded: str) -> None:
    (launch,) = launches(from_yaml(workflow(path)))
    assert launch.expanded_checkpoint_path("/run") == expanded
    warnings = compile_source(workflow(path).encode(), filename="w.yaml").warnings
    assert any("`checkpoint.path` expands" in each.message for each in warnings) == ("$" in expanded)


def test_a_workflow_of_an_earlier_release_keeps_its_directory() -> None:
    spec = from_yaml(workflow("out"))
    stored = replace(spec.tasks[0], checkpoint=Checkpoint("$FFD_RUN_DIR/out"))
    (launch,) = launches(replace(spec, tasks=(stored,)))
    assert launch.expanded_checkpoint_path("/run") == "$FFD_RUN_DIR/out"


def test_a_pod_saves_in_the_run_directory_of_its_sub_workflow() -> None:
    spec = from_yaml("tasks: {s: {foreach: [1, 2], use: " + workflow("$FFD_RUN_DIR/out") + "}}")
    settings = KubernetesSettings(image="x", run_claim="runs", checkpoint_claim="saved")
    assert [checkpoint_path(settings, launch) for launch in launches(spec)] == ["/ffd/run/s_0/out", "/ffd/run/s_1/out"]


def fanout(path: str = "$FFD_RUN_DIR/out", run: str = "a", other: str = "run: b") -> str:
    train = f"t: {{foreach: [a, b], run: '{run}', checkpoint: {{path: '{path}'}}}}"
    return f"tasks: {{{train}, u: {{needs: [t], {other}}}}}"


@pytest.mark.parametrize(
    ("text", "is_per_item"),
    [
        (fanout(), True),
        (fanout("${FFD_RUN_DIR}"), True),
        (fanout(run="a $FFD_CHECKPOINT_DIR; cp out $FFD_RUN_DIR/output"), True),
        (fanout(other="run: ls $FFD_RUN_DIR"), True),
        (fanout("$FFD_RUN_DIR/${{ item }}"), False),
        (fanout("$FFD_RUN_DIR", other="run: cat $FFD_RUN_DIR/a"), False),
        (fanout(run='a "$FFD_RUN_DIR"/out/${{ item }}'), False),
        (fanout("$FFD_RUN_DIR/out/last", other="command: [sh, -c, 'ls ${FFD_RUN_DIR}/out']"), False),
        (fanout(other="run: cd $FFD_RUN_DIR; ls out/a"), False),
        (fanout(other="run: b, artifacts: {m: {path: $FFD_RUN_DIR/out}}"), False),
        (fanout(other="run: b, checkpoint: {path: $FFD_RUN_DIR/out}"), False),
    ],
)
def test_items_get_their_own_directories_unless_the_workflow_relies_on_the_path(text: str, is_per_item: bool) -> None:
    items = [launch for launch in launches(from_yaml(text)) if launch.attempt.task == "t"]
    assert [bool(launch.checkpoint_path) for launch in items] == [not is_per_item] * 2
    assert [launch.checkpoint_in_run_dir for launch in items] == [not is_per_item] * 2
    warnings = compile_source(text.encode(), filename="w.yaml").warnings
    assert any("each gets its own" in each.message for each in warnings) == is_per_item


@pytest.mark.parametrize("text", [fanout(), workflow("$FFD_RUN_DIR/out")])
@pytest.mark.parametrize("was_in_run_dir", [False, True])
def test_an_unchanged_path_keeps_its_directory_in_a_retry(text: str, was_in_run_dir: bool) -> None:
    spec = from_yaml(text)
    checkpoint = Checkpoint("$FFD_RUN_DIR/out", is_in_run_dir=was_in_run_dir)
    cluster = Cluster(nodes(), {})
    cluster.send(submit(replace(spec, tasks=(replace(spec.tasks[0], checkpoint=checkpoint), *spec.tasks[1:]))))
    diff = diff_spec(cluster.state.workflows[1], spec, {})
    assert diff.dag.definition.tasks[0].checkpoint == checkpoint
    assert not diff.changed
