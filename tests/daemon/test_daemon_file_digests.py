"""Digests of the files that `cache.files` names: what changes them, and what does not."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from ffd.daemon.file_digests import digests_of
from ffd.errors import Refusal
from ffd.settings import Limits


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "src" / "deep").mkdir(parents=True)
    (tmp_path / "src" / "a.py").write_text("a")
    (tmp_path / "src" / "deep" / "b.py").write_text("b")
    return tmp_path


def digest(folder: Path, path: str = "src") -> str:
    return digests_of(str(folder), [path], Limits())[path]


@pytest.mark.parametrize(
    "change",
    [
        lambda src: (src / "a.py").write_text("other"),
        lambda src: (src / "deep" / "b.py").rename(src / "b.py"),
        lambda src: (src / "new.py").touch(),
        lambda src: (src / "deep" / "b.py").unlink(),
    ],
)
def test_all_in_a_directory_counts(folder: Path, change: Callable[[Path], object]) -> None:
    before = digest(folder)
    change(folder / "src")
    assert digest(folder) != before


def test_what_python_and_editors_leave_there_does_not(folder: Path) -> None:
    before = digest(folder), digest(folder, "src/a.py")
    (folder / "src" / "__pycache__").mkdir()
    (folder / "src" / "__pycache__" / "a.pyc").write_text("x")
    (folder / "src" / ".a.py.swp").write_text("x")
    os.utime(folder / "src" / "a.py", (1, 1))
    os.mkfifo(folder / "src" / ".pipe")
    assert (digest(folder), digest(folder, "src/a.py")) == before


def test_a_pipe_is_not_read(folder: Path) -> None:
    os.mkfifo(folder / "pipe")
    assert digest(folder, "pipe") == ""


@pytest.mark.parametrize(
    ("limits", "path", "said"),
    [
        (Limits(), "nothing.py", "No such file or directory"),
        (Limits(cache_files_count=1), "src", "more than 1 files (limits.cache_files_count)"),
        (Limits(cache_files_bytes=1), "src", "more than 1 bytes (limits.cache_files_bytes)"),
    ],
)
def test_what_cannot_be_read_is_refused(folder: Path, limits: Limits, path: str, said: str) -> None:
    with pytest.raises(Refusal) as refused:
        digests_of(str(folder), [path], limits)
    assert said in refused.value.message and refused.value.hint
