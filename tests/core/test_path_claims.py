"""Test which active attempts conflict over a path, and what the core stores about a task with secrets."""

from random import Random

import pytest

from ffd.core import events as ev
from ffd.core.commands import Cancel
from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaExited
from ffd.plugins.runtime.kubernetes.capabilities import capabilities_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.support.tenant_policy import with_adjusted_resources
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


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(
    ("path", "registered", "collide"),
    [
        ("/out/m", "/out/m", True),
        ("$HOME/m", "/home/me/m", True),
        ("${TMPDIR}/m-${{ params.size }}", "/tmp/m-3", True),
        ("/scratch/$USER/$FFD_TASK", "/scratch/me/train", True),
        ("$HOME/m-${{ run.id }}", "/home/me/m-1", False),
    ],
)
def test_a_reader_keeps_out_the_writer_of_another_run(
    path: str, registered: str, collide: bool, restarts: bool
) -> None:
    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        is_writer = attempt.task == "train"
        return Behaviour(outputs={"m": {"uri": registered, "size": 1}}) if is_writer else Behaviour(run_ms=60_000)

    train = f"train: {{run: a, artifacts: {{m: {{path: '{path}'}}}}}}"
    spec = from_yaml(
        f"name: w\nparams: {{size: 3}}\ntasks:\n  {train}\n  test: {{run: 'a ${{{{ tasks.train.artifacts.m.uri }}}}'}}"
    )
    cluster = Cluster(nodes(), behave)
    cluster.send(submit(spec))
    cluster.run(10_000)
    if restarts:
        cluster.restart()
    cluster.send(submit(spec))
    cluster.run()
    assert ["w.1/test[0] is running and reads" in text for text in failures(cluster)] == [True] * collide


def test_a_task_can_still_write_below_home_what_another_task_of_its_run_reads() -> None:
    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        return Behaviour(outputs={"m": {"uri": "/home/me/out", "size": 1}} if attempt.task != "test" else {})

    writes = "artifacts: {m: {path: $HOME/out}}"
    tasks = (
        f"train: {{run: a, {writes}}}",
        "test: {run: 'a ${{ tasks.train.artifacts.m.uri }}'}",
        f"more: {{run: a, needs: [train], {writes}}}",
    )
    cluster = Cluster(nodes(), behave)
    cluster.send(submit(from_yaml(f"tasks: {{{', '.join(tasks)}}}")))
    cluster.run()
    assert not failures(cluster)


@pytest.mark.parametrize("seed", range(30))
def test_runs_that_replace_each_other_never_write_at_once_and_the_last_succeeds(seed: int) -> None:
    random = Random(seed)
    cluster = Cluster(nodes(), lambda attempt, rank: Behaviour(run_ms=60_000, stop_ms=random.choice([1, 3_000])))
    spec, count = from_yaml("name: w\ntasks:\n  t: {run: a, artifacts: {m: {path: /m}}}"), random.randint(2, 4)
    for workflow in range(1, count + 1):
        cluster.send(*([Cancel(by="me", workflow=workflow - 1)] if workflow > 1 else []), submit(spec))
        for _ in range(2):
            cluster.run(random.choice([0, 50, 500, 4_000]))
            if random.random() < 0.4:
                cluster.restart()
    cluster.run()
    running = set()
    for _, event in cluster.event_log:
        running |= {event.attempt} if isinstance(event, ev.AttemptRunning) else set()
        running -= {event.attempt} if isinstance(event, ev.AttemptEnded) else set()
        assert len(running) <= 1
    assert [cluster.final_states[each + 1]["t"] for each in range(count)] == ["cancelled"] * (count - 1) + ["succeeded"]


def test_second_of_two_waiting_runs_fails() -> None:
    cluster, spec = Cluster(nodes()), from_yaml("name: w\ntasks:\n  t: {run: a, artifacts: {m: {path: /m}}}")
    cluster.send(submit(spec))
    cluster.run(500)
    cluster.send(Cancel(by="me", workflow=1), submit(spec), submit(spec))
    cluster.run()
    assert [cluster.final_states[each]["t"] for each in (1, 2, 3)] == ["cancelled", "succeeded", "failed"]
    assert failures(cluster)[-1].startswith("w.2/t[0] is running and writes the artifact at /m")


@pytest.mark.parametrize(("path", "is_shared"), [("out", True), ("a.zarr", True), ("a.b/", True), ("m.bin", False)])
def test_items_start_together_unless_their_path_looks_like_a_file(path: str, is_shared: bool) -> None:
    cluster = Cluster(nodes())
    cluster.send(submit(from_yaml(f"tasks:\n  t: {{run: a, foreach: [1, 2], artifacts: {{m: {{path: /{path}}}}}}}")))
    assert bool(failures(cluster)) != is_shared


def test_error_does_not_name_a_task_of_another_project() -> None:
    cluster, spec = Cluster(nodes()), from_yaml("tasks:\n  t: {run: a, artifacts: {m: {path: /m}}}")
    cluster.send(submit(spec, project="one"), submit(spec, project="two"))
    assert failures(cluster)[0].startswith("a task of another project is running and writes the artifact at /m")


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("fields", ["artifacts: {m: {path: m}}", "files: {c: '${{ run.id }}'}"])
@pytest.mark.parametrize(("namespace", "collide"), [("ml", True), ("ml-{tenant}", False)])
def test_two_projects_collide_on_a_claim_if_they_share_a_namespace(
    namespace: str, collide: bool, fields: str, restarts: bool
) -> None:
    cluster = Cluster(nodes(cpu_millis=8_000, memory_bytes=1 << 30))
    spec = from_yaml(f"tasks:\n  t: {{run: a, {fields}, {VOLUME}}}")
    capabilities = capabilities_of(KubernetesSettings(namespace=namespace, reserve_gpu_nodes=False))
    for project in ("one", "two"):
        cluster.send(submit(with_adjusted_resources(spec, project, capabilities), project=project))
        if restarts:
            cluster.restart()
    cluster.run()
    assert [cluster.final_states[each]["t"] for each in (1, 2)] == ["succeeded", "failed" if collide else "succeeded"]
    assert all("a task of another project is running" in text for text in failures(cluster))


@pytest.mark.parametrize(("path", "state"), [("/m", "failed"), ("/m${{ params.lr }}", "succeeded")])
@pytest.mark.parametrize("shares", ["true", "false"])
def test_copies_of_a_sub_workflow_must_not_register_one_path(path: str, state: str, shares: str) -> None:
    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        return Behaviour(outputs={"m": {"uri": cluster.launch_requests[attempt].artifacts()["m"], "size": 1}})

    cluster = Cluster(nodes(), behave)
    inner = f"{{params: {{lr: 0}}, tasks: {{fit: {{run: a, artifacts: {{m: {{path: '{path}'}}}}}}}}}}"
    document = f"max_parallel: 1\ntasks:\n  trial: {{use: {inner}, foreach: [1, 2], with: {{lr: '${{{{ item }}}}'}}}}"
    cluster.send(submit(from_yaml(document.replace("foreach:", f"share_run_dir: {shares}, foreach:"))))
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
