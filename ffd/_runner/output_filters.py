"""Wait for the filters that a program's output passes through, so that the files they write are complete.

After `exec > >(gzip > log.gz)`, a script exits without waiting for `gzip`. A filter is any process that the program
left in the task's process group and that reads from a pipe; other background jobs read /dev/null. Not all filters end,
so the wait is limited:

    gzip, above              its input has ended, so it is probably finishing    FINISH_WAIT_S
    tail -f log | grep x &   a process still writes to its pipe                  WAIT_S
    a job just forked        it may not have connected its pipe yet              WAIT_S

`ffd.plugins._runtime.shell_wrapper.output_filters` is the same for the shell wrapper. Both need Linux's /proc.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterator
from contextlib import suppress

from ffd.sdk.lines import notice

WAIT_S, FINISH_WAIT_S, POLL_S = 2, 30, 0.05
INPUTS = (63, 62, 0)  # A filter that Bash has only just forked still has its pipe at one of the first two.
FORKED_FLAG = 0x40  # PF_FORKNOEXEC: the process has not called exec since it was forked
UNBUFFERED = (b"(tee) S ", b"(cat) S ")  # in /proc/PID/stat: these have passed on all their input when they sleep
GAVE_UP = "a background process that reads from a pipe is still running, so artifacts that it writes may be incomplete"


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
            with suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
                if not file.read().partition(b" ")[2].startswith(UNBUFFERED):
                    return True
    return False


def _has_starting_job() -> bool:
    """Return whether the program has left a forked process that has not called exec and is not asleep."""
    for pid in _processes_of_group():
        with suppress(OSError):
            state, *_, flags = _status(pid)[:7]
            if state in (b"R", b"D") and int(flags) & FORKED_FLAG and int(pid) != os.getpid():
                return True
    return False


def _pipes_of_group() -> tuple[set[int], set[int]]:
    """Return the pipes that the program's processes read, except this process's input, and those they print to."""
    read: set[int] = set()
    written: set[int] = set()
    for pid in _processes_of_group():
        read |= _pipes(pid, INPUTS)
        written |= _pipes(pid, (1, 2))
    return read - _pipes("self", INPUTS), written


def _processes_of_group() -> Iterator[str]:
    """Yield the PIDs in this process's group, except those that started before it."""
    for name in os.listdir("/proc") if os.path.isdir("/proc") else ():
        with suppress(OSError):
            if name.isdecimal() and os.getpgid(int(name)) == os.getpgrp() and _start(name) >= _start("self"):
                yield name


def _start(pid: str) -> int:
    """Return when a process started, in clock ticks."""
    return int(_status(pid)[19])


def _status(pid: str) -> list[bytes]:
    """Return the fields of /proc/PID/stat that follow the command's name."""
    with open(f"/proc/{pid}/stat", "rb") as file:
        return file.read().rpartition(b")")[2].split()


def _pipes(pid: str, descriptors: tuple[int, ...]) -> set[int]:
    inodes = set()
    for descriptor in descriptors:
        with suppress(OSError):
            if stat.S_ISFIFO((status := os.stat(f"/proc/{pid}/fd/{descriptor}")).st_mode):
                inodes.add(status.st_ino)
    return inodes
