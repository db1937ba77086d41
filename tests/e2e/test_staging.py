"""The task wrapper on the local runtime, with a real daemon: code, inputs, stored artifacts, gangs and signals."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from harness import RealDaemon

import ffd

WAIT_S = 120


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    started = RealDaemon(tmp_path_factory.mktemp("s"), "--pretend", "2x2:H100")
    anyio.run(started.start)
    yield started
    started.stop()


@pytest.fixture(autouse=True)
def submit_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(daemon: RealDaemon, tasks: dict[str, Any], **fields: Any) -> ffd.Run:
    return ffd.connect(daemon.address).submit({"tasks": tasks, **fields}).wait(WAIT_S)


def stored(path: str) -> dict[str, Any]:
    return {"out": {"path": path, "store": True}}


def test_stored_files_and_directories_reach_a_private_directory(daemon: RealDaemon, tmp_path: Path) -> None:
    tasks = {
        "one": {
            "foreach": ["a", "b"],
            "run": "printf ${{ item }} >$FFD_ARTIFACT_out",
            "artifacts": stored("${{ item }}"),
        },
        "tree": {"run": "mkdir -p d/e; echo deep >d/e/f", "artifacts": stored("d")},
        "read": {
            "inputs": {"in/all": "${{ tasks.one.artifacts.out.uri }}", "dir": "${{ tasks.tree.artifacts.out.uri }}"},
            "run": 'echo "got=$(cat in/all/0 in/all/1 dir/e/f) $(ls | xargs)" >$FFD_OUTPUT; touch new',
            "outputs": {"got": "string"},
        },
    }
    done = run(daemon, tasks)
    assert done.state == "succeeded", done.why()
    digest = hashlib.sha256(b"a").hexdigest()
    assert done["one"][0].outputs == {"out": {"uri": f"ffd://default/{digest}", "size": 1, "sha256": digest}}
    assert done["read"].outputs == {"got": "abdeep dir in"}
    (private,) = daemon.state.glob("runs/*/read.*.work")
    assert [path.name for path in private.iterdir()] == ["new"]
