"""Tell whether someone works in the task outside the shell's own terminal, as with SSH or `ffd exec`.

`activity` asks this, so that an `ffd shell` is not stopped as idle meanwhile.

Each such login or command is a Unix session. Two samples of a session show whether it is in use:

    ssh shell.7.ffd                     not at the prompt, until a key changes the terminal's access time
    ... and there `python train.py`     yes, as a foreground job that leaves the terminal in line mode
    ssh shell.7.ffd python train.py     while it writes, because it has no terminal
    ssh shell.7.ffd jupyter lab         no, because a server also writes now and then when nobody uses it

A job can listen on a port too, as `torchrun` does. It counts while it prints to its terminal or, without one, while it
writes in every sample.

A command can start and end between two samples, so `ffd ssh-proxy` also touches the file `USED` for each one.
"""

from __future__ import annotations

import os
import signal
import stat
import termios
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import NamedTuple

from ffd.portable.process_tree import ProcessStat

STEADY_COUNT = 3  # A server without a terminal counts once it has written in this many samples in a row.


class Sample(NamedTuple):
    typed_ns: int  # when a program last read from the terminal. Linux updates this at most every 8 seconds.
    written_bytes: int
    is_line_mode: bool  # also true without a terminal
    has_job: bool
    printed_ns: int = 0  # when a program last wrote to the terminal, as coarse as `typed_ns`; 0 without a terminal
    writing_count: int = 0  # the samples in a row in which `written_bytes` has changed


class Sessions:
    """The task's other sessions. `is_server` tells whether one of the given processes listens on a TCP port."""

    def __init__(self, is_server: Callable[[list[int]], bool]) -> None:
        self._is_server = is_server
        self._own = _own_sessions()
        self._samples: dict[int, Sample] = {}
        self._members: dict[int, list[ProcessStat]] = {}

    def are_in_use(self, processes: Mapping[int, ProcessStat], shell: int) -> bool:
        """Return whether a session was in use since the last call. `processes` are all of the task's, by PID."""
        self._members = defaultdict(list)
        for process in processes.values():
            if process.session != shell and process.session not in self._own:
                self._members[process.session].append(process)

        previous, self._samples = self._samples, {}
        is_in_use = False
        for session, members in self._members.items():
            new = _sample(members, processes)
            if new is None:
                continue
            old = previous.get(session, new)
            if new.written_bytes != old.written_bytes:
                new = new._replace(writing_count=old.writing_count + 1)
            self._samples[session] = new
            is_in_use |= new.typed_ns != old.typed_ns or self._is_working(members, old, new)
        return is_in_use

    def _is_working(self, members: list[ProcessStat], old: Sample, new: Sample) -> bool:
        """Return whether a session ran a job between two samples."""
        if not new.is_line_mode or not (new.has_job or new.writing_count):
            return False
        if not self._is_server([member.pid for member in members]):
            return True
        if new.printed_ns:
            return new.has_job and new.printed_ns != old.printed_ns
        return new.writing_count >= STEADY_COUNT

    def tell(self, text: str) -> None:
        """Show a line on each session's terminal."""
        for members in self._members.values():
            with _terminal_of(members) as terminal, suppress(OSError):
                if terminal is not None:
                    os.write(terminal, f"\r\nffd: {text}\r\n".encode())


def _own_sessions() -> set[int]:
    """Return the sessions of this process and its ancestors, which include ffd's wrappers."""
    sessions, pid = set(), os.getpid()
    with suppress(OSError):
        while pid:
            process = ProcessStat(pid)
            sessions.add(process.session)
            pid = process.parent
    return sessions


def _sample(members: list[ProcessStat], processes: Mapping[int, ProcessStat]) -> Sample | None:
    """Sample one session. Return None for a background service, which has neither a terminal nor a client's pipes."""
    written_bytes = sum(_written_bytes(member.pid) for member in members)
    with _terminal_of(members) as terminal, suppress(OSError, termios.error):
        if terminal is not None:
            is_line_mode = bool(termios.tcgetattr(terminal)[3] & termios.ICANON)
            # An interactive shell ignores ctrl+Z, but its jobs do not. The prompt of `sh` is in line mode too.
            has_job = any(each.group == each.foreground_group and not each.ignores(signal.SIGTSTP) for each in members)
            status = os.fstat(terminal)
            return Sample(status.st_atime_ns, written_bytes, is_line_mode, has_job, status.st_mtime_ns)
    started_outside = [member for member in members if member.parent not in processes]
    if any(stat.S_ISFIFO(status.st_mode) for member in started_outside for _, status in _standard_streams(member)):
        return Sample(0, written_bytes, is_line_mode=True, has_job=False)
    return None


@contextmanager
def _terminal_of(members: list[ProcessStat]) -> Iterator[int | None]:
    """Open a session's controlling terminal. Yield None if it has none, or if this process may not open it."""
    paths = (
        path
        for member in members
        if member.terminal
        for path, status in _standard_streams(member)
        if stat.S_ISCHR(status.st_mode) and status.st_rdev == member.terminal
    )
    terminal = None
    with suppress(OSError, StopIteration):
        terminal = os.open(next(paths), os.O_WRONLY | os.O_NOCTTY | os.O_NONBLOCK)
    try:
        yield terminal
    finally:
        if terminal is not None:
            os.close(terminal)


def _standard_streams(process: ProcessStat) -> list[tuple[str, os.stat_result]]:
    streams = []
    for number in range(3):
        path = f"/proc/{process.pid}/fd/{number}"
        with suppress(OSError):
            streams.append((path, os.stat(path)))
    return streams


def _written_bytes(pid: int) -> int:
    """Return how much a process and its finished children have written, or 0 if Linux does not tell."""
    with suppress(OSError), open(f"/proc/{pid}/io", encoding="ascii") as file:
        return next((int(line.split()[1]) for line in file if line.startswith("wchar:")), 0)
    return 0
