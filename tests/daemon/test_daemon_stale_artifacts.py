"""Test the detection of cached results whose artifacts were deleted or modified."""

import os
import time
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
from support.waiting import eventually

from ffd.core.model import Origin, Result
from ffd.daemon.backend import stale_artifacts
from ffd.daemon.backend.stale_artifacts import lost_artifacts


def row(path: Path, at_ms: int, task: str = "t") -> bytes:
    """Encode a cached result as a store row."""
    result = Result(
        Origin(1, "w.1", task, 0, 1, at_ms), {"loss": 1, "m": {"uri": str(path), "size": 1}, "u": {"uri": "s3://b"}}
    )
    return msgspec.msgpack.encode((1, result))


@pytest.fixture
def artifacts(tmp_path: Path) -> tuple[Path, int]:
    """Create a file and a directory tree. Return their parent directory and the time of the last change."""
    (tmp_path / "file").write_text("x")
    (tmp_path / "directory" / "deep").mkdir(parents=True)
    (tmp_path / "directory" / "deep" / "file").write_text("x")
    changed_ns = max(path.stat().st_ctime_ns for path in (tmp_path, *tmp_path.rglob("*")))
    # File timestamps have a coarse resolution.
    eventually(lambda: time.time_ns() >= changed_ns + 20_000_000)
    return tmp_path, changed_ns // 1_000_000


@pytest.mark.parametrize(
    ("name", "change", "is_deleted"),
    [
        ("file", lambda path: path.unlink(), True),
        ("file", lambda path: (path.write_text("y"), os.utime(path, (1, 1))), False),
        ("directory", lambda path: (path / "deep" / "file").write_text("y"), False),
        ("directory", lambda path: (path / "deep" / "file").unlink(), False),
        ("directory", lambda path: path.rename(path.with_name("other")), True),
    ],
)
def test_modified_or_deleted_artifact_is_stale(
    artifacts: tuple[Path, int], name: str, change: Callable[[Path], object], is_deleted: bool
) -> None:
    directory, at_ms = artifacts
    path = directory / name
    assert lost_artifacts([row(path, at_ms)], ["t"]) == {}
    change(path)
    stale = lost_artifacts([row(path, at_ms)], ["t"])
    assert list(stale) == [str(path)]
    assert (stale[str(path)] == "") == is_deleted
    assert lost_artifacts([row(path, at_ms, "other")], ["t"]) == {}


@pytest.mark.parametrize("uri", [["a"], {"a": 1}, 5, None, "a\0b"])
def test_output_that_only_resembles_an_artifact_is_tolerated(uri: object) -> None:
    result = Result(Origin(1, "w.1", "t", 0, 1, 1), {"x": {"uri": uri, "size": 1}})
    stale = lost_artifacts([msgspec.msgpack.encode((1, result))], ["t"])
    assert stale == ({uri: ""} if isinstance(uri, str) else {})


def test_too_many_stale_paths_collapse_to_one_cutoff_timestamp(
    artifacts: tuple[Path, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stale_artifacts, "MAX_STALE_PATHS", 3)
    rows = [row(artifacts[0] / f"gone-{number}", 1) for number in range(5)]
    assert lost_artifacts(rows[:3], ["t"]) == {str(artifacts[0] / f"gone-{number}"): "" for number in range(3)}
    assert lost_artifacts([*rows, row(artifacts[0] / "gone", 7), row(artifacts[0] / "file", artifacts[1])], ["t"]) == {
        "/": "8"
    }
