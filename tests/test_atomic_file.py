"""A file is replaced completely or not at all."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from ffd.host.atomic_file import replace_file


def test_concurrent_writers_never_expose_a_partial_file(tmp_path):
    path, versions = tmp_path / ("n" * 255), [bytes([number]) * 100_000 for number in range(40)]

    def write_and_read(content):
        replace_file(path, content, durable=False)
        return path.read_bytes()

    with ThreadPoolExecutor(4) as threads:
        assert set(threads.map(write_and_read, versions)) <= set(versions)
    assert list(tmp_path.iterdir()) == [path]


def test_a_failed_write_keeps_the_old_file_and_leaves_nothing_behind(tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    path = tmp_path / "keys"
    replace_file(path, b"old", durable=True, mode=0o600, offset=2)
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(OSError, match="No space"):
        replace_file(path, b"new", durable=True)
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"\0\0old", 0o600)
    assert list(tmp_path.iterdir()) == [path]
