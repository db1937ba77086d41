"""Artifacts of known results: which of them are gone, or were changed since."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from ffd.core.model import Origin, Result
from ffd.daemon import stale_artifacts
from ffd.daemon.stale_artifacts import lost_artifacts


def row(path: Path, at_ms: int, task: str = "t") -> bytes:
    """Of a result, as the store has it."""
    result = Result(
        Origin(1, "w.1", task, 0, 1, at_ms), {"loss": 1, "m": {"uri": str(path), "size": 1}, "u": {"uri": "s3://b"}}
    )
    return msgspec.msgpack.encode((1, result))


@pytest.fixture
def made(tmp_path: Path) -> tuple[Path, int]:
    """A file and a directory with another in it, and when they were there."""
    (tmp_path / "file").write_text("x")
    (tmp_path / "folder" / "deep").mkdir(parents=True)
    (tmp_path / "folder" / "deep" / "file").write_text("x")
    changed_ns = max(path.stat().st_ctime_ns for path in (tmp_path, *tmp_path.rglob("*")))
    while time.time_ns() < changed_ns + 20_000_000:  # clocks of files are coarse
        pass
    return tmp_path, changed_ns // 1_000_000


@pytest.mark.parametrize(
    ("name", "change", "is_gone"),
    [
        ("file", lambda path: path.unlink(), True),
        ("file", lambda path: (path.write_text("y"), os.utime(path, (1, 1))), False),
        ("folder", lambda path: (path / "deep" / "file").write_text("y"), False),
        ("folder", lambda path: (path / "deep" / "file").unlink(), False),
        ("folder", lambda path: path.rename(path.with_name("other")), True),
    ],
)
def test_what_was_changed_since_is_lost(
    made: tuple[Path, int], name: str, change: Callable[[Path], object], is_gone: bool
) -> None:
    folder, at_ms = made
    path = folder / name
    assert lost_artifacts([row(path, at_ms)], ["t"]) == {}
    change(path)
    found = lost_artifacts([row(path, at_ms)], ["t"])
    assert list(found) == [str(path)]
    assert (found[str(path)] == "") == is_gone
    assert lost_artifacts([row(path, at_ms, "other")], ["t"]) == {}


@pytest.mark.parametrize("uri", [["a"], {"a": 1}, 5, None, "a\0b"])
def test_an_output_may_look_like_an_artifact(uri: object) -> None:
    result = Result(Origin(1, "w.1", "t", 0, 1, 1), {"x": {"uri": uri, "size": 1}})
    found = lost_artifacts([msgspec.msgpack.encode((1, result))], ["t"])
    assert found == ({uri: ""} if isinstance(uri, str) else {})


def test_of_too_many_only_the_newest_result_is_told(made: tuple[Path, int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stale_artifacts, "MAX_STALE_PATHS", 3)
    rows = [row(made[0] / f"gone-{number}", 1) for number in range(5)]
    assert lost_artifacts(rows[:3], ["t"]) == {str(made[0] / f"gone-{number}"): "" for number in range(3)}
    assert lost_artifacts([*rows, row(made[0] / "gone", 7), row(made[0] / "file", made[1])], ["t"]) == {"/": "8"}
