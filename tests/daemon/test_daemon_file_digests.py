"""Test which changes affect the digests of the files listed in `cache.files`."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from ffd.daemon.checks.file_digests import digests_of
from ffd.errors import Refusal
from ffd.host.config.settings import Limits


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "src" / "deep").mkdir(parents=True)
    (tmp_path / "src" / "a.py").write_text("a")
    (tmp_path / "src" / "deep" / "b.py").write_text("b")
    return tmp_path


def digest(directory: Path, path: str = "src") -> str:
    return digests_of(str(directory), [path], Limits())[path]


@pytest.mark.parametrize(
    "change",
    [
        lambda src: (src / "a.py").write_text("other"),
        lambda src: (src / "deep" / "b.py").rename(src / "b.py"),
        lambda src: (src / "new.py").touch(),
        lambda src: (src / "deep" / "b.py").unlink(),
    ],
)
def test_any_file_change_in_a_directory_changes_its_digest(directory: Path, change: Callable[[Path], object]) -> None:
    before = digest(directory)
    change(directory / "src")
    assert digest(directory) != before


def test_digest_ignores_pycache_hidden_files_and_timestamps(directory: Path) -> None:
    before = digest(directory), digest(directory, "src/a.py")
    (directory / "src" / "__pycache__").mkdir()
    (directory / "src" / "__pycache__" / "a.pyc").write_text("x")
    (directory / "src" / ".a.py.swp").write_text("x")
    os.utime(directory / "src" / "a.py", (1, 1))
    os.mkfifo(directory / "src" / ".pipe")
    assert (digest(directory), digest(directory, "src/a.py")) == before


def test_a_pipe_is_not_read(directory: Path) -> None:
    os.mkfifo(directory / "pipe")
    assert digest(directory, "pipe") == ""


@pytest.mark.parametrize(
    ("limits", "path", "message"),
    [
        (Limits(), "nothing.py", "No such file or directory"),
        (Limits(cache_files_count=1), "src", "more than 1 files (limits.cache_files_count)"),
        (Limits(cache_files_bytes=1), "src", "more than 1 bytes (limits.cache_files_bytes)"),
    ],
)
def test_missing_paths_and_exceeded_limits_are_rejected(
    directory: Path, limits: Limits, path: str, message: str
) -> None:
    with pytest.raises(Refusal) as caught:
        digests_of(str(directory), [path], limits)
    assert message in caught.value.message and caught.value.hint
