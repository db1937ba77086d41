"""Make a test's own process unkillable. With version 1 of cgroups, a frozen process does not even react to SIGKILL."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from support.waiting import eventually

ROOT = Path("/sys/fs/cgroup/freezer")
needs_freezer = pytest.mark.skipif(not os.access(ROOT, os.W_OK), reason="needs root and the cgroup v1 freezer")


@contextmanager
def frozen(pid: int) -> Iterator[None]:
    group = Path(tempfile.mkdtemp(prefix="ffd-test-", dir=ROOT))
    state = group / "freezer.state"
    try:
        (group / "cgroup.procs").write_text(str(pid))
        state.write_text("FROZEN")
        eventually(lambda: state.read_text() == "FROZEN\n")
        yield
    finally:
        state.write_text("THAWED")
        for survivor in (group / "cgroup.procs").read_text().split():
            with suppress(ProcessLookupError):
                (ROOT / "cgroup.procs").write_text(survivor)
        eventually(lambda: _remove(group))


def _remove(group: Path) -> bool:
    with suppress(OSError):  # A process is still exiting.
        group.rmdir()
    return not group.exists()
