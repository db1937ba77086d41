"""Test which active attempts conflict over a path, and what the core stores about a task with secrets."""

from __future__ import annotations

import pytest

from ffd.core import events as ev
from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaExited
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

VOLUME = "volumes: [{claim: data, mount: /data}], workdir: /data"


def failures(cluster: Cluster) -> list[str]:
    ends = [event for _, event in cluster.event_log if isinstance(event, ev.AttemptEnded)]
    return [event.cause.message for event in ends if event.cause is not None]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("fields", "base_dir", "conflict"),
    [
        ("artifacts: {m: {path: ./m}}", "/home", "/home/m"),
        ("artifacts: {m: {path: m}}", "", ""),
        ("artifacts: {m: {path: $HOME/m}}", "", "$HOME/m"),
        ("artifacts: {m: {path: $OUT/m}}, env: {OUT: /out}", "", "/out/m"),
        ("artifacts: {m: {path: $FFD_RUN_DIR/m}}", "/home", ""),
        ("artifacts: {m: {path: m$FFD_WORKFLOW}}", "/home", ""),
        ("artifacts: {m: {path: $FFD_CHECKPOINT_DIR/m}}, checkpoint: true", "/home", ""),
        ("artifacts: {m: {uri: 's3://b/m'}}", "/home", ""),
        (f"files: {{c: '${{{{ run.id }}}}'}}, {VOLUME}", "", "/data/c"),
        (f"files: {{c: same}}, {VOLUME}", "", ""),
        ("files: {c: '${{ run.id }}'}", "/home", ""),
    ],
)
def test_second_run_fails_only_if_it_shares_a_path(fields: str, base_dir: str, conflict: str, restarts: bool) -> None:
    cluster, spec = Cluster(nodes()), from_yaml(f"name: w\ntasks:\n  t: {{run: a, {fields}}}")
    cluster.send(submit(spec, base_dir=base_dir))
    if restarts:
        cluster.restart()
    cluster.send(submit(spec, base_dir=base_dir))
    cluster.run()
    cluster.send(submit(spec, base_dir=base_dir))
    cluster.run()
    assert ["w.1/t[0] is running" in text and f" {conflict}; " in text for text in failures(cluster)] == [True] * bool(
        conflict
    )


def test_error_does_not_name_a_task_of_another_project() -> None:
    cluster, spec = Cluster(nodes()), from_yaml("tasks:\n  t: {run: a, artifacts: {m: {path: /m}}}")
    cluster.send(submit(spec, project="one"), submit(spec, project="two"))
    assert failures(cluster)[0].startswith("a task of another project is running and writes the artifact at /m")


@pytest.mark.parametrize(("path", "state"), [("/m", "failed"), ("/m${{ params.lr }}", "succeeded")])
def test_copies_of_a_sub_workflow_must_not_register_one_path(path: str, state: str) -> None:
    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        return Behaviour(outputs={"m": {"uri": cluster.launch_requests[attempt].artifacts()["m"], "size": 1}})

    cluster = Cluster(nodes(), behave)
    inner = f"{{params: {{lr: 0}}, tasks: {{fit: {{run: a, artifacts: {{m: {{path: '{path}'}}}}}}}}}}"
    document = f"max_parallel: 1\ntasks:\n  trial: {{use: {inner}, foreach: [1, 2], with: {{lr: '${{{{ item }}}}'}}}}"
    cluster.send(submit(from_yaml(document)))
    cluster.run()
    assert cluster.final_states[1]["trial_1__fit"] == state


@pytest.mark.parametrize("exit_code", [0, 1])
@pytest.mark.parametrize("masks_secrets", [False, True])
def test_task_output_is_stored_only_if_the_runtime_masks_secrets(exit_code: int, masks_secrets: bool) -> None:
    cluster = Cluster(nodes())
    cluster.send(submit(from_yaml("tasks:\n  t: {run: a, secrets: {KEY: api}, outputs: {n: int}}")))
    output = {"tail": "printed", "outputs": (("n", "printed"),), "masks_secrets": masks_secrets}
    cluster.send(ReplicaExited(AttemptId(1, "t", 0, 1), 0, exit_code, **output))
    assert ("printed" in repr(cluster.event_log)) == masks_secrets
