"""Test that a checkpoint directory belongs to one training at a time."""

import random

import pytest

from ffd.core.commands import Accepted, Cancel
from ffd.core.row_parts.awaited_run import AwaitedRun
from ffd.errors import Refusal
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

pytestmark = pytest.mark.safety

VOLUME = ", volumes: [{claim: %s, mount: /data}]"
ACCEPTS = ", accept_doubts: [shared_checkpoints]"
LINKED = {"path": "lnk", "checkpoint_aliases": {"/home/me/lnk": ("/home/me/lnk", "/home/me/out")}}
SNAPSHOT = {"base_dir": "", "submit_dir": "/home/me", "code": "a" * 64}


@pytest.fixture
def cluster() -> Cluster:
    return Cluster(nodes(), {"t": Behaviour(run_ms=10**9)})


def training(run: str = "train 1", path: str = "out", fields: str = "", after: int = 0, **command):
    text = f"params: {{lr: 1}}\ntasks: {{t: {{run: {run}, checkpoint: {{path: '{path}'}}{fields}}}}}"
    if after:
        command["awaited"] = AwaitedRun(after, f"w.{after}", "running")
    return submit(from_yaml(text), **{"base_dir": "/home/me", "params": {"lr": 1}, **command})


def snapshot(tree: str) -> dict:
    return {"path": "/d/out", "file_digests": {".": tree}, **SNAPSHOT}


def swept(values: str) -> dict[str, str]:
    return {"path": "out/${{ matrix.seed }}", "fields": f", matrix: {values}"}


@pytest.mark.parametrize(
    ("first", "second", "is_refused"),
    [
        ({}, {"run": "train 2"}, True),
        ({}, {"params": {"lr": 2}}, True),
        ({}, {"run": "train 2", "path": "/home/me/out/", "base_dir": "/tmp"}, True),
        ({"path": "out1"}, {"run": "train 2", "path": "out${{ params.lr }}"}, True),
        ({"path": "s3://b/out"}, {"run": "train 2", "path": "s3://b/out/", "base_dir": ""}, True),
        ({"path": "/d/out", **SNAPSHOT}, {"run": "train 2", "path": "/d/out", **SNAPSHOT}, True),
        (swept("{seed: [1, 2], lr: [1]}"), swept("{seed: [2, 3], lr: [2]}"), True),
        (swept("{seed: [1, 2], lr: [1]}"), swept("{seed: [2, 3], lr: [1]}"), True),
        (swept("{seed: [1, 2], lr: [1]}"), swept("{seed: [3, 4], lr: [2]}"), False),
        ({}, LINKED, True),
        ({}, {**LINKED, "after": 1}, False),
        (snapshot("a"), snapshot("b"), True),
        (snapshot("a"), snapshot("a"), True),
        ({}, {}, True),
        ({}, {"after": 1}, False),
        ({}, {"run": "train 2", "after": 1}, False),
        ({}, {"run": "evaluate", "fields": ACCEPTS}, False),
        ({"run": "evaluate", "fields": ACCEPTS}, {}, False),
        (SNAPSHOT, {"run": "train 2", **SNAPSHOT}, False),
        ({}, {"run": "train 2", "path": "other"}, False),
        ({}, {"run": "train 2", "base_dir": "/tmp"}, False),
        ({}, {"run": "train 2", "project": "other"}, False),
        ({"path": "."}, {"run": "train 2", "path": "."}, False),
        ({"path": "o${{ run.id }}"}, {"run": "train 2", "path": "o${{ run.id }}"}, False),
        ({"path": "$FFD_RUN_DIR/o"}, {"run": "train 2", "path": "$FFD_RUN_DIR/o"}, False),
        ({"base_dir": ""}, {"run": "train 2", "base_dir": ""}, False),
    ],
)
def test_two_runs_with_one_checkpoint_directory(cluster, first, second, is_refused):
    cluster.send(training(**first))
    assert isinstance(cluster.send(training(**second))[0], Refusal) == is_refused
    assert len(cluster.state.workflows) == (1 if is_refused else 2)
    assert not any(live.row.doubts for live in cluster.state.workflows.values())


@pytest.mark.parametrize(("claim", "is_refused"), [("a", True), ("b", False)])
def test_pods_share_a_checkpoint_directory_only_on_one_volume(cluster, claim, is_refused):
    cluster.send(training("train 1", "/data/out", VOLUME % "a", base_dir=""))
    [answer] = cluster.send(training("train 2", "/data/out", VOLUME % claim, base_dir=""))
    assert isinstance(answer, Refusal) == is_refused


def test_a_long_training_keeps_its_directory_however_many_runs_follow(cluster):
    cluster.send(training())
    for number in range(150):
        cluster.send(training(path=f"out{number}"))
    assert "--after demo.1" in cluster.send(training("train 2"))[0].hint


def test_a_schedule_still_starts_its_run_with_a_doubt(cluster):
    cluster.send(training())
    cluster.send(training("train 2", scheduled_at="2030-01-01T00:00:00Z"))
    assert [doubt.kind for doubt in cluster.state.workflows[2].row.doubts] == ["shared_checkpoints"]


@pytest.mark.parametrize("seed", range(5))
def test_a_run_is_refused_exactly_if_another_training_could_run_beside_it(cluster, seed):
    rng = random.Random(seed)
    runs: dict[int, tuple[str, str, set[int]]] = {}  # the command, the path, and all runs that end first
    for _ in range(40):
        last = [workflow for workflow in runs if not any(workflow in before for *_, before in runs.values())]
        if last and rng.random() < 0.3:
            workflow = rng.choice(last)
            cluster.send(Cancel(workflow=workflow))
            del runs[workflow]
            continue
        run, path = rng.choice("abc"), rng.choice("xy")
        after = rng.choice([0, *runs])
        before = {after, *runs[after][2]} if after else set()
        is_taken = any(other not in before and each[1] == path for other, each in runs.items())
        [answer] = cluster.send(training(run, path, after=after))
        assert isinstance(answer, Refusal) == is_taken
        if isinstance(answer, Accepted):
            runs[answer.workflow] = (run, path, before)
