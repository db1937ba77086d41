"""Test what the core does for `store_on_failure`: grace periods, the attempt's cause, and which copies it keeps."""

import itertools
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.commands import Cancel, Drain
from ffd.core.model import Timer
from ffd.core.reports import FailureArtifactsStored, ProgramFailed, ReplicaExited, ReplicaStarted, TimerFired
from ffd.core.workflow.same_work import program
from ffd.display.document import readable
from ffd.testing.builders import attempt, from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.public_events import public_event
from ffd.views.workflows import item_pages

T = attempt("t")
SILENT = {"t": Behaviour(start_ms=None, run_ms=10**9, stop_ms=10**9)}  # The tests send all reports themselves.
ARTIFACTS = "artifacts: {model: {path: m, store_on_failure: true}, other: {path: o, store: true}}"


def start(fields: str = "", replicas: int = 1) -> Cluster:
    cluster = Cluster(nodes(replicas, gpu_count=8), SILENT)
    task = f"{{run: x, resources: {{gpus: 8}}, gang: {replicas}, {ARTIFACTS}, {fields}}}"
    cluster.send(submit(from_yaml(f"tasks: {{t: {task}, later: {{run: x, approve: ['user:a']}}}}")))
    cluster.send(*(ReplicaStarted(T, rank) for rank in range(replicas)))
    return cluster


def value(digit: int, project: str = "default") -> dict[str, Any]:
    return {"uri": f"ffd://{project}/{str(digit) * 64}", "size": digit, "sha256": str(digit) * 64}


def kept(cluster: Cluster) -> list[tuple[str, int, int]]:
    return [(each.name, each.attempt, each.size) for each in item_pages(cluster.state, 1, "t")[0].failure_artifacts]


@pytest.mark.parametrize(
    ("stop", "grace_ms"),
    [
        (Cancel(workflow=1), 630_000),
        (TimerFired(Timer("run", T)), 630_000),
        (ProgramFailed(T, 0, 3, 0), 630_000),
        (Drain(nodes=(nodes(1)[0].name,)), 30_000),
    ],
)
def test_every_stop_but_a_preemption_has_time_for_the_upload(stop: Any, grace_ms: int) -> None:
    cluster = start("checkpoint: {grace: 30s}, timeout: 1h")
    cluster.send(stop)
    assert [each.grace_ms for each in cluster.of(ev.AttemptStopping)] == [grace_ms]


@pytest.mark.parametrize(
    "end",
    [
        ReplicaExited(T, 1, exit_code=3, tail="oops", at_ms=900),
        ReplicaExited(T, 1, signal=9, tail="oops", at_ms=900),
        ReplicaExited(T, 1, kind="node-lost", tail="oops", at_ms=900),
    ],
)
def test_nothing_during_the_upload_replaces_the_programs_failure(end: ReplicaExited) -> None:
    peers = ReplicaExited(T, 0, exit_code=1, kind="output", at_ms=5), ReplicaExited(T, 2, signal=15, at_ms=5)
    for order in itertools.permutations((end, *peers, None)):
        cluster = start("timeout: 1h", replicas=3)
        cluster.send(ProgramFailed(T, 1, 3, 0), ProgramFailed(T, 0, 1, 0), TimerFired(Timer("run", T)))
        for report in order:
            cluster.send(report) if report else cluster.restart()
        (cause,) = (each.cause for each in cluster.of(ev.AttemptEnded))
        assert (cause.kind, cause.rank, cause.message, cause.tail) == ("error", 1, "exit code 3", "oops"), order


def test_the_exit_can_still_explain_the_failure() -> None:
    cluster = start()
    cluster.send(ProgramFailed(T, 0, -1, 9), ReplicaExited(T, 0, signal=9, kind="oom"))
    assert cluster.of(ev.AttemptEnded)[0].cause.kind == "oom"


def test_the_latest_attempts_are_kept_until_one_succeeds() -> None:
    cluster = start("retry: {max: 9, backoff: 1ms}, cache: true")
    for number in range(1, 5):
        current = replace(T, attempt=number)
        stored = FailureArtifactsStored(current, 0, {"model": value(number), "undeclared": value(number)})
        foreign = FailureArtifactsStored(current, 0, {"model": value(9, "another")})
        cluster.send(foreign, stored, stored, ReplicaExited(current, 0, exit_code=1))
        cluster.send(FailureArtifactsStored(current, 1, {"model": value(9)}))
        cluster.run(1_000)
        cluster.restart() if number == 3 else None
        cluster.send(ReplicaStarted(replace(T, attempt=number + 1), 0))
    assert kept(cluster) == [("model", 2, 2), ("model", 3, 3), ("model", 4, 4)]
    assert not item_pages(cluster.state, 1, "t")[0].outputs and not cluster.of(ev.ResultKept)
    cluster.send(ReplicaExited(replace(T, attempt=5), 0, exit_code=0))
    assert kept(cluster) == []


def test_an_artifact_that_was_stored_just_before_a_stop_is_kept() -> None:
    cluster = start("timeout: 1h, allow_failure: true")
    outputs = (("model", value(1)), ("other", value(2)))
    cluster.send(TimerFired(Timer("run", T)), ReplicaExited(T, 0, exit_code=0, outputs=outputs))
    assert kept(cluster) == [("model", 1, 1)] and not item_pages(cluster.state, 1, "t")[0].outputs
    published = public_event(1, 0, 0, cluster.of(ev.FailureArtifactsStored)[0], "default", "demo.1")
    assert published.data == {"rank": 0, "artifacts": {"model": value(1)}}


def task_with(artifact: str) -> Any:
    return from_yaml(f"tasks: {{t: {{run: x, artifacts: {{model: {{{artifact}}}}}}}}}").tasks[0]


def test_the_field_implies_store_and_is_not_part_of_the_work() -> None:
    plain, task = task_with("path: m, store: true"), task_with("path: m, store_on_failure: true")
    assert (task.env, program(task, "t")) == (plain.env, program(plain, "t"))
    shown = readable(msgspec.to_builtins(task))
    assert shown["artifacts"] == {"model": {"path": "m", "store": True, "store_on_failure": True}}
    assert "stored_on_failure" not in shown


@pytest.mark.parametrize("fields", ["uri: 's3://b/m'", "path: m, store: false"])
def test_only_a_stored_path_can_have_the_field(fields: str) -> None:
    with pytest.raises(ValueError, match="cannot have `store_on_failure`"):
        task_with(f"{fields}, store_on_failure: true")


@pytest.mark.parametrize("fields", ["path: m", "path: m, to: 's3://models/m'", "uri: 's3://models/m'"])
def test_an_optional_checkpoint_needs_the_blob_store(fields: str) -> None:
    with pytest.raises(ValueError, match="applies only to an artifact in the blob store"):
        task_with(f"{fields}, optional_checkpoint: true")
