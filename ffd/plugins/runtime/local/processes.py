"""System-specific process operations: find and signal a replica's processes, and read the boot ID.

Linux provides /proc and pidfds; other systems use `ps`. A process is never signaled by its PID alone: its environment
must contain the replica's marker (`MARK`).
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Set
from functools import cache

from ffd.plugins.runtime.local import cgroup

MARK = "FFD_STOP_FILE"  # its value is a path of one replica's own: whoever has it in the environment belongs to it
LISTING_TIMEOUT_S = 10.0

_IS_LINUX = sys.platform == "linux"
_MARK_BYTES = f"{MARK}=".encode()
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434  # of all architectures


def oom_kill_count() -> int:
    """Processes that were killed for want of memory: of our control group, where it counts them, else of this machine
    since it started; 0 where neither tells."""
    own = cgroup.oom_kill_count()
    if own is not None:
        return own
    try:
        with open("/proc/vmstat", "rb") as file:
            return int(file.read().partition(b"\noom_kill ")[2].partition(b"\n")[0] or 0)
    except OSError:
        return 0


def signal_marked(marks: Set[str], number: int) -> set[str]:
    """Signal every living process that carries one of these marks. Returns the marks of which something lived. Blocks
    for some milliseconds: for a thread. OSError when processes cannot be listed."""
    return _signal_marked(marks, number) if _IS_LINUX else _signal_listed(marks, number)


def _signal_marked(marks: Set[str], number: int) -> set[str]:
    seen: set[str] = set()
    for name in os.listdir("/proc"):
        if name.isdecimal():
            mark = _mark_of(int(name))
            if mark in marks and _signal_if_still(int(name), mark, number):
                seen.add(mark)
    return seen


def _signal_if_still(pid: int, mark: str, number: int) -> bool:
    """Signal through a descriptor: between the last look and the signal the number cannot become another's."""
    try:
        fd = pidfd_open(pid)
    except ProcessLookupError:
        return False
    try:
        if _mark_of(pid) != mark:
            return False
        _pidfd_send_signal(fd, number)
    except (ProcessLookupError, PermissionError):  # gone meanwhile, or it took on another user's rights
        return False
    finally:
        os.close(fd)
    return True


def pidfd_open(pid: int) -> int:
    """As in `os`, which lacks it where Python was built for an old system, as those of conda and older ones of uv."""
    if hasattr(os, "pidfd_open"):
        return os.pidfd_open(pid)
    return _syscall(_PIDFD_OPEN, pid, 0)


def _pidfd_send_signal(fd: int, number: int) -> None:
    if hasattr(signal, "pidfd_send_signal"):
        signal.pidfd_send_signal(fd, number)
    else:
        _syscall(_PIDFD_SEND_SIGNAL, fd, number, None, 0)


def _syscall(*arguments: int | None) -> int:
    result: int = _libc().syscall(*arguments)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))  # of the class that fits the number
    return result


def _mark_of(pid: int) -> str:
    """The mark in a process's environment; "" without one, for a zombie, and for what we may not read."""
    try:
        with open(f"/proc/{pid}/environ", "rb", buffering=0) as file:
            data = b"\0" + file.readall()
    except OSError:
        return ""
    start = data.find(b"\0" + _MARK_BYTES)
    if start < 0:
        return ""
    start += 1 + len(_MARK_BYTES)
    return os.fsdecode(data[start : data.find(b"\0", start)])


def _signal_listed(marks: Set[str], number: int) -> set[str]:
    """For systems without /proc: what `ps` tells of environments."""
    seen: set[str] = set()
    for pid, text in _listing():
        for mark in marks:
            if f"{MARK}={mark} " in f"{text} " and pid != os.getpid():
                seen.add(mark)
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, number)
    return seen


def _listing() -> Iterator[tuple[int, str]]:
    """(pid, command line and environment) of all our processes, as BSD `ps` tells."""
    command = ["/bin/ps", "-axEww", "-o", "pid=,command="]
    told = subprocess.run(command, capture_output=True, check=False, timeout=LISTING_TIMEOUT_S).stdout
    for line in told.decode(errors="replace").splitlines():
        pid, _, text = line.strip().partition(" ")
        if pid.isdecimal():
            yield int(pid), text


def boot_id() -> str:
    """Changes when the machine restarts; "" where that cannot be known."""
    try:
        with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
            return file.read().strip()
    except OSError:
        return ""


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None, use_errno=True)
