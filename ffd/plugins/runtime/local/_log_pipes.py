"""The pipes through which the process supervisor copies the replicas' output to their log files.

    replica's stdout and stderr ──► pipe ──► supervisor ──► log file

A program may reopen its output by name, as `echo text > /dev/stderr` does. That would truncate a file, but has no
effect on a pipe. The supervisor outlives the daemon, so the copying continues while no daemon is running.

The supervisor imports this module, which may therefore import only the standard library.
"""

from __future__ import annotations

import fcntl
import os
import resource
import select

# A supervisor that supports pipes keeps this file locked. It holds the number of pipes that the supervisor can open.
CAPACITY_FILE = "warden-1.pipes"
SPARE_DESCRIPTORS_COUNT = 64  # for connections, records and the other files that the supervisor opens
MAX_DESCRIPTORS_COUNT = 1 << 20
READ_BYTES = 1 << 16
DRAIN_READS_COUNT = 17  # enough to empty the largest pipe, even if a leftover process keeps writing
HAS_EPOLL = hasattr(select, "epoll")


class Poller:
    """Waits for descriptors with epoll where it exists, because the cost of poll grows with the number of pipes."""

    def __init__(self) -> None:
        self._poll = select.epoll() if HAS_EPOLL else select.poll()
        self.register, self.modify, self.unregister = self._poll.register, self._poll.modify, self._poll.unregister

    def poll(self, timeout_ms: int | None) -> list[tuple[int, int]]:
        return self._poll.poll(timeout_ms / 1000 if timeout_ms and HAS_EPOLL else timeout_ms)


class LogPipes:
    """The open pipes of one supervisor. A pipe stays open until its last writer has closed it."""

    def __init__(self, poller: Poller) -> None:
        self.logs: dict[int, str] = {}  # the read end of each pipe -> the path of its log
        self._readers: dict[str, int] = {}
        self._lost_bytes: dict[int, int] = {}  # output that could not be written, and that no notice mentions yet
        self._poller = poller

    def open(self, log: str) -> int:
        """Create a pipe to `log`, and return its write end. The caller passes that to a replica and then closes it."""
        reader, writer = os.pipe()
        try:
            reader = _above_soft_limit(reader)
            os.set_blocking(reader, False)
            self._poller.register(reader, select.POLLIN)
        except OSError:
            os.close(reader)
            os.close(writer)
            raise
        self.logs[reader], self._readers[log] = log, reader
        return writer

    def copy(self, reader: int) -> bool:
        """Copy one piece of output from a pipe to its log. Return False if the pipe had none."""
        try:
            data = os.read(reader, READ_BYTES)
        except BlockingIOError:
            return False
        if data or reader in self._lost_bytes:
            self._append(reader, data)
        if not data:
            self._poller.unregister(reader)
            os.close(reader)
            self._readers.pop(self.logs.pop(reader), None)
            self._lost_bytes.pop(reader, None)
        return bool(data)

    def drain(self, log: str) -> None:
        """Copy all that has been printed to `log` so far."""
        reader = self._readers.get(log)
        for _ in range(DRAIN_READS_COUNT):
            if reader is None or not self.copy(reader):
                return

    def _append(self, reader: int, data: bytes) -> None:
        """Append to a log. A full disk must not stop the program, so output is then dropped and a notice follows."""
        try:
            log = os.open(self.logs[reader], os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
            try:
                if lost := self._lost_bytes.get(reader):
                    os.write(log, b"\nffd: %d bytes of output were lost because the log could not be written\n" % lost)
                    del self._lost_bytes[reader]
                while data:
                    data = data[os.write(log, data) :]
            finally:
                os.close(log)
        except OSError:
            self._lost_bytes[reader] = self._lost_bytes.get(reader, 0) + len(data)


def _descriptor_limits() -> tuple[int, int]:
    """Return the soft limit on descriptors and the limit for pipes, which can be higher only with epoll."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft, hard = (min(limit, MAX_DESCRIPTORS_COUNT) if limit >= 0 else MAX_DESCRIPTORS_COUNT for limit in limits)
    return soft, hard if HAS_EPOLL else soft


def _above_soft_limit(fd: int) -> int:
    """Renumber a descriptor if few numbers remain below the soft limit, and return its new number.

    The limit is raised only for a moment, because replicas inherit it, and `select` fails on numbers above 1023.
    """
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    if not 0 <= limits[0] <= fd + SPARE_DESCRIPTORS_COUNT // 2:
        return fd
    soft, highest = _descriptor_limits()
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], highest), limits[1]))
    try:
        moved = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, soft)
    except OSError:  # The hard limit is reached, so use one of the spare numbers.
        return fd
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    os.close(fd)
    return moved


def announce_capacity() -> None:
    """Tell daemons how many pipes this supervisor can open. The file stays locked until the process exits."""
    try:
        file = os.open(CAPACITY_FILE, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        os.write(file, b"%d\n" % max(0, _descriptor_limits()[1] - SPARE_DESCRIPTORS_COUNT))
        fcntl.flock(file, fcntl.LOCK_EX)
    except OSError:
        pass  # The disk is full. Daemons then treat this supervisor like one without pipes.


def read_capacity(root: str) -> int:
    """Return how many pipes the running supervisor can open. One that version 0.2.0 or earlier started has none."""
    try:
        with open(f"{root}/{CAPACITY_FILE}", "rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return int(file.read(32))
    except (OSError, ValueError):
        pass
    return 0
