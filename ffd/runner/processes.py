"""Inspect a task's processes through Linux's /proc, and wait for the filters that its output passes through.

After `exec > >(gzip > log.gz)`, a script exits without waiting for `gzip`. A filter is any process that the program
left in the task's process group and that reads from a pipe; other background jobs read /dev/null. Not all filters end,
so the wait is limited:

    gzip, above              its input has ended, so it is probably finishing    FINISH_WAIT_S
    tail -f log | grep x &   a process still writes to its pipe                  WAIT_S
    a job just forked        it may not have connected its pipe yet              WAIT_S

The process supervisor runs as a script, and has its own version of the rule (`local.log_pipes`).
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterator
from contextlib import suppress

from ffd.portable.notices import notice
from ffd.portable.process_tree import ProcessStat, all_pids

WAIT_S, FINISH_WAIT_S, POLL_S = 2, 30, 0.05
INPUTS = (63, 62, 0)  # the descriptors that a filter reads; one that Bash has only just forked still uses 63 or 62
FORKED_FLAG = 0x40  # PF_FORKNOEXEC: the process has not called exec since it was forked
UNBUFFERED = (b"tee", b"cat")  # These have passed on all their input when they sleep.
GAVE_UP = "a background process that reads from a pipe is still running, so artifacts that it writes may be incomplete"


def children_by_parent() -> dict[int, list[int]]:
    children: dict[int, list[int]] = {}
    for pid in all_pids():
        with suppress(OSError):
            children.setdefault(ProcessStat(pid).parent, []).append(pid)
    return children


def wait_for_filters(has_artifacts: bool) -> None:
    """Wait until no filter is left, or the time is up. Without artifacts to register, no filter gets extra time."""
    started_s = time.monotonic()
    while True:
        is_starting = _has_starting_job() or _has_starting_job()  # A job may have forked during the first search.
        read, written = _pipes_of_group()
        if not read and not is_starting:
            return
        if time.monotonic() - started_s >= (FINISH_WAIT_S if has_artifacts and read - written else WAIT_S):
            break
        time.sleep(POLL_S)
    if has_artifacts and read:
        notice(GAVE_UP)


def may_hold_output() -> bool:
    """Return whether a filter is left that prints to a pipe, and may not have passed on all that it has read."""
    for pid in _processes_of_group():
        if _pipes(pid, INPUTS) - _pipes("self", INPUTS) and _pipes(pid, (1,)):
            with suppress(OSError):
                process = ProcessStat(pid)
                if process.name not in UNBUFFERED or process.state != b"S":
                    return True
    return False


def _has_starting_job() -> bool:
    """Return whether the program has left a forked process that has not called exec and is not asleep."""
    for pid in _processes_of_group():
        with suppress(OSError):
            process = ProcessStat(pid)
            if process.state in (b"R", b"D") and process.flags & FORKED_FLAG and not _is_wrapper(pid):
                return True
    return False


def _is_wrapper(pid: int) -> bool:
    """Return whether a process is this one or its fork, the metrics reader."""
    with open(f"/proc/{pid}/cmdline", "rb") as other, open("/proc/self/cmdline", "rb") as own:
        return other.read() == own.read()


def _pipes_of_group() -> tuple[set[int], set[int]]:
    """Return the pipes that the program's processes read, except this process's input, and those they print to."""
    read: set[int] = set()
    written: set[int] = set()
    for pid in _processes_of_group():
        read |= _pipes(pid, INPUTS)
        written |= _pipes(pid, (1, 2))
    return read - _pipes("self", INPUTS), written


def _processes_of_group() -> Iterator[int]:
    """Yield the PIDs in this process's group, except those that started before it."""
    for pid in all_pids():
        with suppress(OSError):
            if os.getpgid(pid) == os.getpgrp() and ProcessStat(pid).start_ticks >= ProcessStat("self").start_ticks:
                yield pid


def _pipes(pid: int | str, descriptors: tuple[int, ...]) -> set[int]:
    inodes = set()
    for descriptor in descriptors:
        with suppress(OSError):
            if stat.S_ISFIFO((status := os.stat(f"/proc/{pid}/fd/{descriptor}")).st_mode):
                inodes.add(status.st_ino)
    return inodes
