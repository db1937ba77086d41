"""The warden: a small program that is the parent of all processes of the local runtime, and outlives the daemon.

    python -I -S warden.py ROOT

It starts commands, signals their groups, notes in their records (`records`) that they start, their pid and how they
ended, and tells whoever is connected. A daemon that comes later connects and asks; nothing of a task depends on it. The
daemon's own loop never waits for a process to start, and every task costs one process, no shell between.

There is one per ROOT (it holds `warden.lock`); it goes when it has neither children nor connections. What it can do is
kept small, so that it need not change: a daemon of a later version finds this one, by PROTOCOL. Should it be killed all
the same, what it started goes on, but nobody can learn how it ends: `local` then ends it.

Nothing of a replica outlives it, however it hides. Two replicas, each with a helper in a session of its own and without
a single variable of ours:

    warden ─┬─ a (holds GPUs) ─── helper          a ends:  the helper's parent is now the warden, which kills it, and
            └─ b ─── sh (ends at once) ─ helper            only then tells that `a` ended: its GPUs are free

The kernel gives orphans to the nearest ancestor that adopts them. The warden does; so does each replica that holds
GPUs, which costs it 2 ms at its start. So a child of the warden that is nobody's main process was left behind, or is
the orphan of a living replica without GPUs. Its mark tells; one without a mark is spared while such a replica lives.

Stands alone: standard library only, no import of ours. Lines of JSON in both directions; see `warden_link`.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import json
import math
import os
import select
import signal
import socket
import sys
import time
from typing import Any

PROTOCOL = "1"
LOCK, SOCKET, LOG = f"warden-{PROTOCOL}.lock", f"warden-{PROTOCOL}.sock", f"warden-{PROTOCOL}.log"
RECORD_FD = 9  # under this number a replica inherits its record, and with it the lock that proves it lives
READ_BYTES = 1 << 16
BACKLOG_COUNT = 16
NEW_MS = 10_000  # how long a new warden waits for its first daemon
HOLD_MS = 3  # a start is told with what follows in this time: of the quickest tasks the exit, in one commit with it
BLANKS = f"blank-{PROTOCOL}"  # directory of empty files made in advance
FEW_COUNT, MOST_COUNT = 16, 2048  # of them in stock; a start takes two. With few, none waits until there is rest
REST_MS = 50  # after a start or an end none is made for so long: who waits for them comes first
FEW_REST_MS = 5  # the same with few left; after an end they are made at once
IN_USE = 3  # exit code: another warden has this ROOT

SPENT = (b"start\n", b"barred\n")
MARK = b"FFD_STOP_FILE="  # as `processes` has it: what a replica's processes inherit, unless they forget it
SET_CHILD_SUBREAPER = 36  # prctl: orphans among the descendants become children


class Connection:
    """A daemon. Never waited for: what it does not read yet is kept, a line for each of its replicas."""

    def __init__(self, link: socket.socket) -> None:
        link.setblocking(False)
        self.link = link
        self.asked = b""  # the line that has not come whole
        self.told = bytearray()
        self.due_s = 0.0  # monotonic: until then what is told may wait
        self.is_full = False  # it did not take all

    def tell(self, within_ms: int = 0, **message: Any) -> None:
        """Together with what was told before it, not later than that after the first of it."""
        due_s = time.monotonic() + within_ms / 1000
        self.due_s = min(self.due_s, due_s) if self.told else due_s
        self.told += json.dumps(message).encode() + b"\n"

    def is_due(self) -> bool:
        return bool(self.told) and (self.is_full or self.due_s <= time.monotonic())

    def send(self) -> None:
        """As much as it takes now. OSError when it is gone."""
        with contextlib.suppress(BlockingIOError):
            while self.told:
                del self.told[: self.link.send(self.told)]
        self.is_full = bool(self.told)

    def receive(self) -> list[dict[str, Any]]:
        """Whole requests that came. EOFError or OSError when it is gone."""
        data = self.link.recv(READ_BYTES)
        if not data:
            raise EOFError
        *lines, self.asked = (self.asked + data).split(b"\n")
        return [json.loads(line) for line in lines]


class Supervisor:
    """In the directory ROOT; `listener` is where daemons connect."""

    def __init__(self, listener: socket.socket) -> None:
        listener.setblocking(False)
        self.listener = listener
        self.connections: dict[int, Connection] = {}
        self.pids: dict[str, int] = {}  # living children by the names of their records
        self.names: dict[int, str] = {}
        self.marks: dict[str, bytes] = {}  # of replicas that do not adopt their orphans, by name
        self.ending: dict[str, Ending] = {}  # main process gone, something of it not yet
        self.blanks = FilePool()
        self.rest_s = 0.0  # monotonic: blanks may be made from then on
        self.poll = select.poll()
        self.wakeup, write_end = os.pipe()
        for fd in (self.wakeup, write_end):
            os.set_blocking(fd, False)
        signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
        for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, lambda *_: None)  # asked to go, it goes when its children have
        self.ignored = [number for number in signal.valid_signals() if signal.getsignal(number) == signal.SIG_IGN]
        self.adopts = adopt_orphans()
        self.root = os.open(".", os.O_RDONLY | os.O_CLOEXEC)
        self.poll.register(self.wakeup, select.POLLIN)
        self.poll.register(listener, select.POLLIN)

    def run(self) -> None:
        """Until nobody needs it any more. The first daemon is about to connect: it is waited for, a while."""
        is_new = True
        while is_new or self.connections or self.pids or self.ending:
            events = self.poll.poll(NEW_MS if is_new else self.patience_ms())
            if is_new and not events:
                return
            if not events and self.blanks.are_lacking() and self.rest_s <= time.monotonic():
                self.blanks.make()
            for fd, _ in events:
                if fd == self.listener.fileno():
                    is_new = False
                    self.accept()
                elif fd == self.wakeup:
                    self.woken()
                elif fd in self.connections:
                    self.serve(self.connections[fd])
            self.send_all()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            link, _ = self.listener.accept()
            self.connections[link.fileno()] = Connection(link)
            self.poll.register(link, select.POLLIN)

    def serve(self, connection: Connection) -> None:
        """What makes no sense ends the connection, not us."""
        try:
            requests = connection.receive()
            for request in requests:
                getattr(self, f"do_{request['do']}")(connection, request)
        except BlockingIOError:
            return
        except (OSError, EOFError, ValueError, LookupError, TypeError, AttributeError):
            self.part(connection)

    def patience_ms(self) -> int | None:
        """How long nothing need be done; None: until something happens."""
        due_s = [each.due_s for each in self.connections.values() if each.told and not each.is_full]
        if self.blanks.are_lacking():
            due_s.append(self.rest_s)
        return max(0, math.ceil((min(due_s) - time.monotonic()) * 1000)) if due_s else None

    def rest(self, few_ms: int) -> None:
        """Make no blanks for a while; for `few_ms` when few are left."""
        self.rest_s = time.monotonic() + (few_ms if self.blanks.are_few() else REST_MS) / 1000

    def send_all(self) -> None:
        """What is due."""
        for fd, connection in list(self.connections.items()):
            if not connection.is_due():
                continue
            try:
                connection.send()
            except OSError:
                self.part(connection)
            else:
                self.poll.modify(fd, select.POLLIN | (select.POLLOUT if connection.is_full else 0))

    def part(self, connection: Connection) -> None:
        fd = connection.link.fileno()
        self.poll.unregister(fd)
        del self.connections[fd]
        connection.link.close()

    # -------------------------------------------------------------------------------------------------- requests

    def do_start(self, connection: Connection, request: dict[str, Any]) -> None:
        """Answers `started` with the pid, `failed` with an errno (then nothing lives and there is no record), or
        `known`: it was started before, or shall not be."""
        name = request["name"]
        path = f"live/{name}"
        is_given, record = self.blanks.give(path), -1
        try:
            record = claim(path, request["boot_id"])
            if record < 0:
                connection.tell(name=name, told="known")
                return
            self.blanks.give(request["log"])
            is_adopter = self.adopts and request.get("adopts", False)
            try:
                pid = self.fork(record, request, adopts=True) if is_adopter else self.spawn(record, request)
            except RuntimeError:  # a Python that was built for an old libc, as conda's: no new session
                pid = self.fork(record, request, adopts=False)
        except (OSError, ValueError) as error:
            if record >= 0 or is_given:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(path)
            connection.tell(name=name, told="failed", errno=getattr(error, "errno", errno.EINVAL))
        else:
            self.pids[name], self.names[pid] = pid, name
            if not is_adopter:
                self.marks[name] = MARK + os.fsencode(request["env"].get(MARK[:-1].decode(), ""))
            self.rest(FEW_REST_MS)
            with contextlib.suppress(OSError):  # for people, and they have it from us as well
                os.write(record, b"pid %d\n" % pid)
            connection.tell(HOLD_MS, name=name, told="started", pid=pid)
        finally:
            if record >= 0:
                os.close(record)
            self.blanks.forget_given()

    def spawn(self, record: int, request: dict[str, Any]) -> int:
        """A session of its own, no input, both outputs appended to the log, the record, no other descriptor, and
        signals as a login shell has them (those we catch have their default again by themselves)."""
        actions = [
            (os.POSIX_SPAWN_DUP2, record, RECORD_FD),
            (os.POSIX_SPAWN_OPEN, 1, request["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ]
        try:
            os.chdir(request["cwd"])
            return os.posix_spawn(
                request["program"],
                request["argv"],
                request["env"],
                file_actions=actions,
                setsid=True,
                setsigdef=self.ignored,
                setsigmask=(),
            )
        finally:
            os.fchdir(self.root)

    def fork(self, record: int, request: dict[str, Any], *, adopts: bool) -> int:
        """As `spawn`. `adopts`: the replica adopts its orphans, which cannot be asked of posix_spawn."""
        said, low = os.pipe()
        says = fcntl.fcntl(low, fcntl.F_DUPFD_CLOEXEC, RECORD_FD + 1)  # else it might be the record's number
        os.close(low)
        pid = os.fork()
        if not pid:
            try:
                os.chdir(request["cwd"])
                os.setsid()
                log = os.open(request["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
                for fd, number in ((log, 1), (log, 2), (record, RECORD_FD)):
                    os.dup2(fd, number)
                    os.set_inheritable(number, True)
                for number in self.ignored:
                    signal.signal(number, signal.SIG_DFL)
                signal.pthread_sigmask(signal.SIG_SETMASK, ())
                if adopts:
                    adopt_orphans()
                os.execve(request["program"], request["argv"], request["env"])
            except (OSError, ValueError) as error:
                os.write(says, str(getattr(error, "errno", errno.EINVAL)).encode())
            finally:
                os._exit(127)
        os.close(says)
        with open(said, "rb") as file:
            fault = file.read()
        if fault:
            os.waitpid(pid, 0)
            raise OSError(int(fault), "the replica cannot be started")
        return pid

    def do_signal(self, connection: Connection, request: dict[str, Any]) -> None:
        """To the process group of a child, and to its descendants that left the group. The child is not reaped yet, so
        its number is nobody else's; numbers are given out in turn, so those just read are not either."""
        pid = self.pids.get(request["name"])
        if pid is None:
            return
        strays = [each for each in descendants(pid) if group_of(each) not in (pid, 0)]
        for kill, target in ((os.killpg, pid), *((os.kill, each) for each in strays)):
            with contextlib.suppress(OSError):
                kill(target, request["number"])

    def do_ask(self, connection: Connection, request: dict[str, Any]) -> None:
        """Which of these live: pids by name. Each of them tells `ended` from now on."""
        pids = {name: self.pids[name] for name in request["names"] if name in self.pids}
        connection.tell(told="asked", id=request["id"], pids=pids)

    # ------------------------------------------------------------------------------------------------------ exits

    def woken(self) -> None:
        with contextlib.suppress(BlockingIOError):
            os.read(self.wakeup, READ_BYTES)
        with contextlib.suppress(ChildProcessError):  # there is none left
            while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) is not None:
                if ended.si_pid in self.names:
                    self.ended(ended)
                else:
                    os.waitpid(ended.si_pid, 0)  # an orphan
        self.end_rest()

    def ended(self, ended: os.waitid_result) -> None:
        """End what is left of its group while its number is its own, and note how it ended."""
        with contextlib.suppress(OSError):
            os.killpg(ended.si_pid, signal.SIGKILL)
        self.rest(0)
        name = self.names.pop(ended.si_pid)
        word = "exit" if ended.si_code == os.CLD_EXITED else "signal"
        is_free = note(f"live/{name}", f"{word} {ended.si_status}\n".encode())
        os.waitpid(ended.si_pid, 0)
        del self.pids[name]
        self.marks.pop(name, None)
        self.ending[name] = Ending(word, ended.si_status, is_free)

    def end_rest(self) -> None:
        """Kill what ended replicas left behind. Who has nothing left is told to have ended."""
        if not self.ending:
            return
        orphans = {pid for pid in children_of(os.getpid()) if pid not in self.names and self.is_left_behind(pid)}
        for pid in list(orphans):
            try:
                os.kill(pid, signal.SIGKILL)
            except OSError:  # it took on another user's rights, or is gone
                orphans.remove(pid)
        known = {pid for ending in self.ending.values() for pid in ending.rest}
        for name, ending in list(self.ending.items()):
            ending.rest = (ending.rest & orphans) | (orphans - known)  # also what was killed may leave something
            if not ending.rest:
                del self.ending[name]
                is_free = ending.is_free or is_unlocked(f"live/{name}")
                for connection in self.connections.values():
                    connection.tell(name=name, told="ended", is_free=is_free, **{ending.word: ending.status})

    def is_left_behind(self, pid: int) -> bool:
        """Or may it be the orphan of a replica that lives?"""
        if not self.marks:
            return True
        try:
            with open(f"/proc/{pid}/environ", "rb", buffering=0) as file:
                variables = (file.readall() or b"").split(b"\0")
        except OSError:
            return False  # gone, or another user's
        marks = [variable for variable in variables if variable.startswith(MARK)]
        return bool(marks) and marks[0] not in self.marks.values()


class Ending:
    """A replica whose main process is gone. `rest`: what it left behind, killed and not yet gone."""

    __slots__ = ("is_free", "rest", "status", "word")

    def __init__(self, word: str, status: int, is_free: bool) -> None:
        self.word = word
        self.status = status
        self.is_free = is_free
        self.rest: set[int] = set()


class Demand:
    """How many of something are wanted in stock: as many as were ever asked for without a rest between, within bounds.
    Also used by `folders`."""

    def __init__(self, least_count: int, most_count: int) -> None:
        self.wanted_count = least_count
        self.most_count = most_count
        self.burst_count = 0  # asked for without a rest
        self.asked_s = -math.inf  # monotonic: the last of them

    def ask(self) -> None:
        """For one more."""
        self.burst_count = 1 if self.is_resting() else self.burst_count + 1
        self.asked_s = time.monotonic()
        self.wanted_count = min(max(self.wanted_count, self.burst_count), self.most_count)

    def is_resting(self) -> bool:
        """None was asked for in the last REST_MS."""
        return time.monotonic() - self.asked_s >= REST_MS / 1000


class FilePool:
    """Empty files made in advance, while there is nothing else to do, for records and logs: on some file systems making
    one costs as much as starting a process, giving it another name costs little. What one warden leaves the
    next one uses."""

    def __init__(self) -> None:
        os.makedirs(BLANKS, mode=0o700, exist_ok=True)
        self.stock: list[str] = []
        self.given: list[str] = []  # these have another name by now
        self.demand = Demand(FEW_COUNT, MOST_COUNT)
        self.made_count = 0
        self.is_stuck = False  # the machine does not let us: tried again when one is asked for
        for name in os.listdir(BLANKS):
            found = os.stat(f"{BLANKS}/{name}")
            if name.isdecimal() and found.st_nlink == 1 and not found.st_size:
                self.stock.append(f"{BLANKS}/{name}")
                self.made_count = max(self.made_count, int(name))
            else:
                self.given.append(f"{BLANKS}/{name}")
        self.forget_given()

    def are_lacking(self) -> bool:
        return len(self.stock) < self.demand.wanted_count and not self.is_stuck

    def are_few(self) -> bool:
        return len(self.stock) < FEW_COUNT

    def make(self) -> None:
        """One more."""
        self.made_count += 1
        path = f"{BLANKS}/{self.made_count}"
        try:
            os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
        except OSError:
            self.is_stuck = True
        else:
            self.stock.append(path)

    def give(self, path: str) -> bool:
        """See to it that there is a file. False, and nothing happens, where there is one, no such directory, or a file
        system that knows no links: who opens it makes it."""
        self.is_stuck = False
        self.demand.ask()
        if not self.stock:
            return False
        try:
            os.link(self.stock[-1], path)
        except OSError:
            return False
        self.given.append(self.stock.pop())
        return True

    def forget_given(self) -> None:
        """Take their first name from those that were given away."""
        while self.given:
            with contextlib.suppress(OSError):  # then the next warden does
                os.unlink(self.given.pop())


def claim(path: str, boot_id: str) -> int:
    """The locked record of a replica that may be started now; -1 when it was, shall not be, or somebody holds it. From
    here on it counts as started, also when we are killed before it is."""
    record = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(record, fcntl.LOCK_EX | fcntl.LOCK_NB)
        said = os.read(record, READ_BYTES)
        if any(word in said for word in SPENT):
            raise BlockingIOError
        os.write(record, b"boot %s\nstart\n" % boot_id.encode())
    except BlockingIOError:
        os.close(record)
        return -1
    except OSError:
        os.close(record)
        os.unlink(path)
        raise
    return record


def note(path: str, line: bytes) -> bool:
    """Add to a record; True when nobody holds it any more. One that is gone was removed with its workflow; a disk that
    takes no byte more leaves the exit unknown. Then the answer is False: it is to be looked at more closely."""
    try:
        record = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        os.write(record, line)
        fcntl.flock(record, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    finally:
        os.close(record)
    return True


def is_unlocked(path: str) -> bool:
    """Does nobody hold this record any more?"""
    try:
        record = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        fcntl.flock(record, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    finally:
        os.close(record)
    return True


def adopt_orphans() -> bool:
    """From now on orphans among our descendants become our children. False where the system does not know that."""
    prctl = getattr(ctypes.CDLL(None), "prctl", None)
    return prctl is not None and prctl(SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0


def children_of(pid: int) -> list[int]:
    """Of all its threads; none where the system does not tell, or the process is gone."""
    found: list[int] = []
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with open(f"/proc/{pid}/task/{thread}/children", "rb", buffering=0) as file:
                found += map(int, (file.readall() or b"").split())
    return found


def descendants(pid: int) -> list[int]:
    """All below a process, parents first."""
    found = children_of(pid)
    for each in found:  # which grows
        found += children_of(each)
    return found


def group_of(pid: int) -> int:
    """Its process group; 0 when it is gone."""
    try:
        return os.getpgid(pid)
    except OSError:
        return 0


def close_descriptors() -> None:
    """All but the first three. There may be a billion numbers: only those in use are closed, where that is known."""
    try:
        numbers = [int(name) for name in os.listdir("/proc/self/fd")]
    except OSError:
        os.closerange(3, os.sysconf("SC_OPEN_MAX"))
        return
    for number in numbers:
        if number > 2:
            with contextlib.suppress(OSError):  # the listing's own
                os.close(number)


def main(root: str) -> int:
    """Returns to the daemon when it can connect; goes on as a process of its own."""
    os.chdir(root)
    close_descriptors()
    lock = os.open(LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return IN_USE
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    with contextlib.suppress(FileNotFoundError):
        os.unlink(SOCKET)
    listener.bind(SOCKET)
    listener.listen(BACKLOG_COUNT)
    if os.fork():
        return 0
    os.setsid()
    os.ftruncate(lock, 0)
    os.write(lock, b"%d\n" % os.getpid())
    Supervisor(listener).run()
    return 0


if __name__ == "__main__":
    os._exit(main(sys.argv[1]))
