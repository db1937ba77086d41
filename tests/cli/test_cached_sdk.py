"""Python workflows are built with a cached copy of the SDK, unless another user could change it."""

import os
from pathlib import Path

import pytest

from ffd.cli.cached_sdk import importable_sdk


@pytest.fixture
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.chdir(tmp_path)
    return tmp_path / "cache/ffd"


def test_the_copy_is_private_reused_and_repaired(cache):
    copy = Path(importable_sdk("scratch", "project"))
    assert copy.parent == cache and cache.stat().st_mode & 0o777 == 0o700
    intact, damaged = copy / "ffd/aio.py", copy / "ffd/errors.py"
    inode, content = intact.stat().st_ino, damaged.read_bytes()
    damaged.unlink()
    damaged.touch()

    assert importable_sdk("scratch", "project") == str(copy)
    assert (intact.stat().st_ino, damaged.read_bytes()) == (inode, content)
    assert not os.path.exists("scratch")


@pytest.mark.safety
@pytest.mark.parametrize("problem", ["open", "open parent", "other owner", "a file", "in the project"])
def test_an_unsuitable_cache_is_not_used(cache, problem, monkeypatch):
    cache.parent.mkdir(mode=0o700)
    if problem == "a file":
        cache.touch()
    else:
        cache.mkdir(mode=0o700)
    if problem.startswith("open"):
        (cache if problem == "open" else cache.parent).chmod(0o777)
    if problem == "other owner":
        monkeypatch.setattr(os, "getuid", lambda: cache.stat().st_uid + 1)

    assert importable_sdk("scratch", "" if problem == "in the project" else "project") == "scratch"
    assert os.path.exists("scratch/ffd/errors.py")
    assert not list(cache.parent.rglob("*.py"))
