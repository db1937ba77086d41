"""Fail a task that reads the snapshot's version of a file which an upstream task has changed in its own copy.

    prep     rewrites features.csv, and reports that (`changed_files`)
    train    needs prep, and reads the old features.csv: it fails with the cause `input` (`failing_on_stale_read`)

The kernel reports the read, so the program's language does not matter. A task that never reads the file, or that writes
it first, is not affected.
"""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ffd.errors import FfdError
from ffd.portable.checkpoint_dir import is_inside
from ffd.portable.inotify import IN_MODIFY, IN_ONESHOT, READS, Inotify
from ffd.portable.logs_and_caches import may_be_result
from ffd.portable.report_lines import ChangedCode, Doubt, Record
from ffd.runner.file_trees import signature
from ffd.runner.setup import Setup, StagingError

FILES_COUNT = 100  # Further changed files are not reported.
POD_FILES_COUNT = 10  # A pod's outputs must fit in 4 KiB.
POLL_S = 0.5
_HINT = "declare it in that task's `artifacts`, and add it to this task's `inputs`, or accept the doubt `stale_copy`"


def changed_files(setup: Setup) -> list[Record]:
    """Return a record for each file of the snapshot to which the program has given other content."""
    paths = [path for path, original in setup.copies.items() if _has_changed(path, original)]
    names = [os.path.relpath(path, setup.directory) for path in paths if not _is_provided(setup, path)]
    names = [name for name in names if may_be_result(name) and name.isprintable()]
    records: list[Record] = []
    if names:
        from ffd.sdk.snapshots.archive import Archive

        with suppress(OSError, FfdError), Archive(setup.daemon.blobs.get(setup.plan["code"])) as snapshot:
            records += (ChangedCode(name) for name in names if _differs(setup, name, snapshot.read(name)))
    return records[: POD_FILES_COUNT if setup.is_pod else FILES_COUNT]


@contextmanager
def failing_on_stale_read(setup: Setup, doubts: list[Record]) -> Iterator[None]:
    """Kill the block's program and raise `StagingError` if it reads one of the plan's `stale_files`.

    On a system without inotify, add to `doubts` instead.
    """
    descriptions = {
        path: f"{name}, which the task {task} has changed only in its own copy of the code"
        for name, task in setup.plan["stale_files"].items()
        if (path := os.path.join(setup.directory, name)) in setup.copies and not _is_provided(setup, path)
    }
    try:
        inotify = Inotify(descriptions, READS | IN_MODIFY | IN_ONESHOT)
    except OSError:
        doubts += [Doubt("stale_copy", f"may have read {text}; {_HINT}") for text in list(descriptions.values())[:1]]
        yield
        return

    read: list[str] = []
    has_ended = threading.Event()

    def check() -> None:
        read.extend(descriptions[inotify.paths[event.watch]] for event in inotify.events() if event.mask & READS)

    def stop_after_read() -> None:
        while not has_ended.wait(POLL_S):
            check()
            if read and setup.program and (pid := setup.program.pid):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)  # It must not save a checkpoint. The runtime ends its children.

    thread = threading.Thread(target=stop_after_read, daemon=True)
    thread.start()
    yield
    has_ended.set()
    thread.join()
    check()
    inotify.close()
    if read:
        raise StagingError(f"read the old version of {read[0]}; {_HINT}", cause="input")


def _is_provided(setup: Setup, path: str) -> bool:
    """Return whether the task's `inputs` or `files` replace the snapshot's file at `path`."""
    names = (*setup.plan["inputs"], *setup.plan.get("files", ()))
    return any(is_inside(path, os.path.abspath(name)) for name in names)


def _has_changed(path: str, original: tuple[int, ...]) -> bool:
    try:
        return signature(path) != original and os.path.isfile(path)
    except OSError:
        return False


def _differs(setup: Setup, name: str, original: bytes | None) -> bool:
    """Return whether the file `name` is in the snapshot, and now has other content than `original`."""
    if original is None:
        return False
    with open(os.path.join(setup.directory, name), "rb") as file:
        return file.read(len(original) + 1) != original
