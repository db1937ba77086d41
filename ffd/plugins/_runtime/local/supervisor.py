"""The process supervisor: a small program that is the parent of all local replicas and outlives the daemon.

    python -I -S supervisor.py ROOT

The supervisor starts commands, signals their process groups, writes their status to record files (see `records`) and
notifies the connected daemons. A restarted daemon reconnects and queries the status. The daemon's event loop never
waits for a process to start, and replicas need no wrapper process. The supervisor also copies the replicas' output to
their logs (see `log_pipes`).

A lock file allows one supervisor per ROOT. The supervisor exits when it has no children and no connections. If it is
killed, its replicas keep running but their exit status can no longer be collected, so the runtime kills them.

The supervisor also kills a replica's leftover processes, even if they start a new session and clear their environment:

    supervisor ─┬─ a (uses GPUs) ─── child
                └─ b ─── sh (exits immediately) ─── child

When `a` exits, its child is reparented to the supervisor. The supervisor kills the child before it reports the exit, so
the GPUs really are free. The kernel reparents an orphan to its nearest ancestor that is a child subreaper. The
supervisor is a subreaper, and so is every replica that uses GPUs, at a cost of 2 ms per start. An orphan that reaches
the supervisor therefore belongs either to an exited replica or to a running replica without GPUs, such as `b`. The
orphan's environment variable `MARK` identifies its replica. An orphan without that variable is not killed while any
replica without GPUs is running.

This script may import only the standard library, `log_pipes` and `stops`. Its protocol is newline-delimited JSON (see
`supervisor_client`). An upgraded daemon may connect to an older supervisor, so the file names, JSON keys, `do_*` method
names and record format must not change within one PROTOCOL version.
"""

# ruff: noqa: SIM105 - `contextlib.suppress` costs three calls, so the code that runs for every replica avoids it
from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import json
import math
import os
import resource
import select
import signal
import socket
import sys
import time
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING or __package__:
    from ffd.plugins._runtime.local import log_pipes, stops
else:  # As a script, this file has no package.
    sys.path.append(os.path.dirname(os.path.abspath(__file__)))
    sys.path.append(os.path.normpath(f"{sys.path[-1]}/../../../_portable"))
    import log_pipes
    import stops

PROTOCOL = "1"
LOCK, SOCKET, LOG = f"warden-{PROTOCOL}.lock", f"warden-{PROTOCOL}.sock", f"warden-{PROTOCOL}.log"
RECORD_FD = 9  # A replica inherits its locked record file as this descriptor. The lock shows that it is running.
READ_BYTES = 1 << 16
BACKLOG_COUNT = 16
FIRST_CONNECTION_TIMEOUT_MS = 10_000  # Time that a new supervisor waits for its first connection.
# Start notifications are delayed this long, so that a very short task's start and exit share one commit.
START_REPORT_DELAY_MS = 3
POOL_DIR = f"blank-{PROTOCOL}"  # The directory of pre-created empty files.
MIN_POOL_SIZE, MAX_POOL_SIZE = 16, 2048  # Bounds of the file pool's target size. Each start uses two files.
IDLE_MS = 50  # The pool is not refilled for this long after a start or exit, to keep launches fast.
LOW_POOL_IDLE_MS = 5  # The delay after a start when the pool is low. After an exit, a low pool is refilled immediately.
# A machine that shuts down sends SIGTERM to all processes. A replica that exits this soon after the supervisor got that
# signal may have been stopped halfway, whatever its exit code.
_SHUTDOWN_S = 600
IN_USE = 3  # The exit code when another supervisor already holds the lock for ROOT.

SPENT = (b"start\n", b"barred\n")  # A record that contains one of these lines must not be started.
MARK = b"FFD_STOP_FILE="  # The variable that identifies a replica's processes. Must match `processes.MARK`.
SET_CHILD_SUBREAPER = 36  # The prctl option that makes a process adopt its orphaned descendants.
# A replica starts with the default action for these signals. posix_spawn queries each signal that is not listed.
ALL_SIGNALS = tuple(map(int, signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}))

children_of, descendants, group_of = stops.children_of, stops.descendants, stops.group_of  # public in old releases

_decode = json.JSONDecoder().raw_decode
_quote = json.encoder.encode_basestring_ascii


class Connection:
    """A non-blocking connection to a daemon. Outgoing messages are buffered until the daemon reads them."""

    def __init__(self, link: socket.socket) -> None:
        link.setblocking(False)
        self.link = link
        self.receive_buffer = b""  # The incomplete last line received.
        self.send_buffer = bytearray()
        self.due_s = 0.0  # The monotonic time by which the buffered messages must be sent.
        self.is_full = False  # Whether the last send left data in the buffer.

    def queue_message(self, within_ms: int = 0, **message: Any) -> None:
        """Queue a message for the daemon, to be sent within `within_ms`.

        When any queued message is due, the whole queue is sent together.
        """
        self.queue_json(json.dumps(message), within_ms)

    def queue_json(self, message: str, within_ms: int = 0) -> None:
        """Queue a message that is already JSON. The frequent `started` and `ended` messages use this for speed."""
        due_s = time.monotonic() + within_ms / 1000
        if not self.send_buffer or due_s < self.due_s:
            self.due_s = due_s
        self.send_buffer += f"{message}\n".encode()

    def is_due(self) -> bool:
        """Return whether to send buffered data now, because the last send was incomplete or a message is due."""
        return bool(self.send_buffer) and (self.is_full or self.due_s <= time.monotonic())

    def send(self) -> None:
        """Send as much buffered data as possible without blocking.

        If the daemon has disconnected, discard the data. The connection stays open until its last requests are read.
        """
        try:
            while self.send_buffer:
                del self.send_buffer[: self.link.send(self.send_buffer)]
        except BlockingIOError:
            pass
        except OSError:
            self.send_buffer.clear()
            with contextlib.suppress(OSError):
                self.link.shutdown(socket.SHUT_WR)  # A daemon that is still connected must notice the loss.
        self.is_full = bool(self.send_buffer)

    def receive(self) -> list[dict[str, Any]]:
        """Return the complete requests received. Raises EOFError or OSError if the daemon has disconnected."""
        data = self.link.recv(READ_BYTES)
        if not data:
            raise EOFError
        *lines, self.receive_buffer = (self.receive_buffer + data).split(b"\n")
        return [_decode(line.decode())[0] for line in lines]  # `_decode` returns (JSON value, end position).


class Supervisor:
    """The supervisor's event loop and child processes.

    Daemons connect through `listener`. The current directory must be the runtime's root directory.
    """

    def __init__(self, listener: socket.socket) -> None:
        """Set up the event loop and the signal handlers. `listener` is the socket to which daemons connect.

        A replica is identified by its *record name*, the name of its record file. `ignored` lists the signals that this
        process ignores, which `fork` must reset for a replica.
        """
        listener.setblocking(False)
        self.listener = listener
        self.connections: dict[int, Connection] = {}
        self.pids: dict[str, int] = {}  # PIDs of running replicas, by record name.
        self.names: dict[int, str] = {}  # The inverse of `pids`.
        self.marks: dict[str, bytes] = {}  # Markers of the replicas that are not subreapers, by record name.
        self.ending: dict[str, Ending] = {}  # Exited replicas that may still have leftover processes.
        self.file_pool = FilePool()
        self.refill_at_s = 0.0  # The monotonic time after which the file pool may be refilled.
        self.poll = log_pipes.Poller()
        self._pipes = log_pipes.LogPipes(self.poll)
        self._logs: dict[str, str] = {}  # Log paths of the replicas whose exit is not reported yet, by record name.
        self._stops = stops.Stops(self.children)
        self._filters = log_pipes.FilterWaits(self._pipes, self.children, self._stops.is_stopping)
        self.wakeup, write_end = os.pipe()  # Each signal writes to this pipe, which wakes the event loop.
        for fd in (self.wakeup, write_end):
            os.set_blocking(fd, False)
        signal.set_wakeup_fd(write_end, warn_on_full_buffer=False)
        for number in (signal.SIGCHLD, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
            signal.signal(number, lambda *_: None)  # Signals only wake the loop, which runs until all children exit.
        self.interrupted_until_s: dict[str, float] = {}  # By record name, for the replicas that ran at a SIGTERM.
        signal.signal(signal.SIGTERM, self._on_sigterm)
        signal.signal(signal.SIGCONT, lambda *_: self._stops.expect_sigterm())
        self.ignored = [number for number in signal.valid_signals() if signal.getsignal(number) == signal.SIG_IGN]
        self.adopts = adopt_orphans()  # Whether the system lets this process be a subreaper.
        self.children_file = open_children_file()
        self.root = os.open(".", os.O_RDONLY | os.O_CLOEXEC)
        self.poll.register(self.wakeup, select.POLLIN)
        self.poll.register(listener, select.POLLIN)

    def _on_sigterm(self, number: int, frame: object) -> None:
        """Handle SIGTERM as a sign that the machine is shutting down, but keep running.

        A current replica that exits within `_SHUTDOWN_S` is reported as interrupted. It may have been stopped halfway,
        whatever its exit code.
        """
        self.interrupted_until_s = dict.fromkeys(self.pids, time.monotonic() + _SHUTDOWN_S)
        self._stops.note_sigterm(time.monotonic() + _SHUTDOWN_S)

    def run(self) -> None:
        """Serve requests until no connections or replicas remain. Also return if no daemon connects after startup.

        Each pass handles the descriptors that are ready, completes the exits that `reap_children` postponed, and sends
        the messages that are due. A pass without events may create one spare file for the `FilePool`.
        """
        awaits_first_daemon = True
        while awaits_first_daemon or self.connections or self.pids or self.ending:
            timeout_ms = FIRST_CONNECTION_TIMEOUT_MS if awaits_first_daemon else self.poll_timeout_ms()
            events = self.poll.poll(timeout_ms)
            if awaits_first_daemon and not events:
                return
            if not events and self.file_pool.needs_refill() and self.refill_at_s <= time.monotonic():
                self.file_pool.make()
            for fd, _ in events:
                if fd in self._pipes.logs:
                    self._pipes.copy(fd)
                elif fd == self.listener.fileno():
                    awaits_first_daemon = False
                    self.accept()
                elif fd == self.wakeup:
                    self.reap_children()
                elif fd in self.connections:
                    self.serve(self.connections[fd])
            while self._filters.waiting and (ended := self._filters.pop_finished()):
                self.ended(ended)
                self.reap_children()
            self._stops.resume_finished()
            self.send_all()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            sock, _ = self.listener.accept()
            self.connections[sock.fileno()] = Connection(sock)
            self.poll.register(sock, select.POLLIN)

    def serve(self, connection: Connection) -> None:
        """Handle a connection's pending requests. A malformed request closes only that connection.

        A request's `do` key selects the method: `{"do": "start"}` calls `do_start`.
        """
        try:
            for request in connection.receive():
                getattr(self, f"do_{request['do']}")(connection, request)
        except BlockingIOError:
            return
        except (OSError, EOFError, ValueError, LookupError, TypeError, AttributeError):
            self.disconnect(connection)

    def poll_timeout_ms(self) -> int | None:
        """Return how long the event loop may sleep, or None if it has no scheduled work.

        The loop wakes up to send queued messages, to refill the pool of empty files and to check on ending replicas.
        """
        due_s = self.refill_at_s if self.file_pool.needs_refill() else math.inf
        for connection in self.connections.values():
            if connection.send_buffer and not connection.is_full and connection.due_s < due_s:
                due_s = connection.due_s
        for _, _, check_at_s, _ in self._filters.waiting.values():  # exited replicas with processes to wait for
            due_s = min(due_s, check_at_s)
        if self._stops.paused:  # Apptainer is paused, and must continue once its container's processes have exited.
            due_s = min(due_s, time.monotonic() + log_pipes.RECHECK_S)
        if due_s == math.inf:
            return None
        return max(0, math.ceil((due_s - time.monotonic()) * 1000))

    def delay_refill(self, few_ms: int) -> None:
        """Postpone creating spare files, so that this work does not slow down task launches.

        The delay is `IDLE_MS`. If few spare files remain, use the shorter delay `few_ms` instead.
        """
        delay_ms = few_ms if self.file_pool.is_low() else IDLE_MS
        self.refill_at_s = time.monotonic() + delay_ms / 1000

    def send_all(self) -> None:
        """Send the buffered messages of every connection whose deadline has passed."""
        for fd, connection in self.connections.items():
            if not connection.is_due():
                continue
            was_full = connection.is_full
            connection.send()
            if connection.is_full != was_full:
                write_event = select.POLLOUT if connection.is_full else 0
                self.poll.modify(fd, select.POLLIN | write_event)

    def disconnect(self, connection: Connection) -> None:
        fd = connection.link.fileno()
        self.poll.unregister(fd)
        del self.connections[fd]
        connection.link.close()

    # -------------------------------------------------------------------------------------------------- requests

    def do_start(self, connection: Connection, request: dict[str, Any]) -> None:
        """Start a replica, and send the daemon one of these responses.

        * `started`: The process was created. The response includes its PID.
        * `failed`: The start failed, and no process or record file remains. The response includes an errno.
        * `known`: Nothing was started, because the replica was started or stopped earlier or its record file is locked.

        `request` has the fields of `prepare.Prepared`, the record file's `name`, the machine's `boot_id`, and
        `is_piped`, which makes the replica print to a pipe that the supervisor copies to the log.
        """
        name = str(request["name"])
        path = f"live/{name}"
        is_from_pool = self.file_pool.link_to(path)
        record = -1  # the descriptor of the record file, once it is open
        output = -1  # the descriptor of the pipe to which the replica prints, if any
        try:
            record = claim(path, request["boot_id"])
            if record < 0:
                connection.queue_message(name=name, told="known")
                return
            if not self.file_pool.link_to(request["log"]):
                os.close(os.open(request["log"], os.O_WRONLY | os.O_CREAT, 0o600))
            if request.get("is_piped"):
                output = self._pipes.open(request["log"])
                request["output"] = output  # for `spawn` and `fork`
            is_subreaper = self.adopts and request.get("adopts", False)  # supported here, and requested
            try:
                if is_subreaper:
                    pid = self.fork(record, request, adopts=True)
                else:
                    pid = self.spawn(record, request)
            except RuntimeError:  # Python builds for an old libc, such as conda's, cannot spawn with `setsid`.
                pid = self.fork(record, request, adopts=False)
        except (OSError, ValueError) as error:
            if record >= 0 or is_from_pool:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(path)
            connection.queue_message(name=name, told="failed", errno=getattr(error, "errno", errno.EINVAL))
        else:
            self.pids[name] = pid
            self.names[pid] = name
            self._logs[name] = request["log"]
            stop_file = request["env"].get("FFD_STOP_FILE", "")
            self._stops.add(pid, stop_file)
            if not is_subreaper:
                self.marks[name] = MARK + os.fsencode(stop_file)  # identifies the replica's orphans
            self.delay_refill(LOW_POOL_IDLE_MS)
            connection.queue_json(f'{{"name":{_quote(name)},"told":"started","pid":{pid}}}', START_REPORT_DELAY_MS)
            try:
                os.write(record, b"pid %d\n" % pid)
            except OSError:
                pass  # The recorded PID is only a debugging aid.
        finally:
            for fd in (record, output):
                if fd >= 0:
                    os.close(fd)
            self.file_pool.unlink_used()

    def spawn(self, record: int, request: dict[str, Any]) -> int:
        """Start a replica in a new session with posix_spawn, and return its PID.

        `record` is the descriptor of the replica's locked record (status) file, which the process inherits. The process
        has no input. Its stdout and stderr are the descriptor `request["output"]`, or else its log file. It inherits no
        other descriptors and ignores no signals.
        """
        if "output" in request:
            stdout: tuple[Any, ...] = (os.POSIX_SPAWN_DUP2, request["output"], 1)
        else:
            stdout = (os.POSIX_SPAWN_OPEN, 1, request["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        actions = [stdout, (os.POSIX_SPAWN_DUP2, 1, 2), (os.POSIX_SPAWN_DUP2, record, RECORD_FD)]
        try:
            os.chdir(request["cwd"])
            return os.posix_spawn(
                request["program"],
                request["argv"],
                request["env"],
                file_actions=actions,
                setsid=True,
                setsigdef=ALL_SIGNALS,
                setsigmask=(),
            )
        finally:
            os.fchdir(self.root)

    def fork(self, record: int, request: dict[str, Any], *, adopts: bool) -> int:
        """Start a replica like `spawn`, but with fork and exec.

        If `adopts` is set, the replica becomes a child subreaper: its orphaned descendants become its own children.
        posix_spawn cannot set this option.

        If the child cannot execute the program, it sends its errno through a pipe, and this method raises OSError. A
        successful exec closes the pipe without writing to it.
        """
        error_reader, original_writer = os.pipe()
        # Move the write end of the pipe so that it cannot collide with RECORD_FD.
        error_writer = fcntl.fcntl(original_writer, fcntl.F_DUPFD_CLOEXEC, RECORD_FD + 1)
        os.close(original_writer)
        pid = os.fork()
        if not pid:
            try:
                os.chdir(request["cwd"])
                os.setsid()
                log = request.get("output") or os.open(request["log"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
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
                os.write(error_writer, str(getattr(error, "errno", errno.EINVAL)).encode())
            finally:
                os._exit(127)
        os.close(error_writer)
        with open(error_reader, "rb") as file:
            child_errno = file.read()
        if child_errno:
            os.waitpid(pid, 0)
            raise OSError(int(child_errno), "cannot start the replica's process")
        return pid

    def do_signal(self, connection: Connection, request: dict[str, Any]) -> None:
        """Send a signal to a replica's process group and to any descendants that have left the group.

        PID reuse does not redirect the signal to an unrelated process. The replica keeps its PID until the supervisor
        reaps it. The descendants are signaled right after they are listed, long before the kernel reuses their PIDs.
        """
        pid = self.pids.get(request["name"])
        if pid is not None:
            self._stops.send(pid, request["number"])

    def do_ask(self, connection: Connection, request: dict[str, Any]) -> None:
        """Tell the daemon which of the requested replicas are running, and their PIDs.

        The daemon later receives an `ended` message when each of these replicas exits.
        """
        pids = {name: self.pids[name] for name in request["names"] if name in self.pids}
        connection.queue_message(told="asked", id=request["id"], pids=pids)

    # ------------------------------------------------------------------------------------------------------ exits

    def reap_children(self) -> None:
        """Handle every child that has exited.

        A replica's exit is postponed while an output filter, such as `tee`, is running or a stop is in progress.
        In that case, `_filters.begin` returns True, and `run` handles the exit later.
        """
        try:
            os.read(self.wakeup, READ_BYTES)
        except BlockingIOError:
            pass
        try:
            for ended in self._filters.exited_children(self.names):
                if ended.pid not in self.names:
                    ended.reap()  # an adopted orphan
                elif not self._filters.begin(ended, self._logs[self.names[ended.pid]]):
                    self.ended(ended)
        except ChildProcessError:
            pass  # No children remain.
        self.kill_orphans()

    def ended(self, ended: log_pipes.Exit) -> None:
        """Handle the exit of a replica's main process: kill its process group, record the exit status, and reap it.

        Reaping comes last so that the process group ID cannot be reused before the signal is sent. On macOS, the
        process was reaped a moment ago, and only the group's remaining processes keep the ID in use.

        The replica then waits in `self.ending` until `kill_orphans` reports its exit.
        """
        try:
            os.killpg(ended.pid, signal.SIGKILL)
        except OSError:
            pass
        self.delay_refill(0)  # If spare files are running out, create more without delay.
        name = self.names.pop(ended.pid)
        self._stops.remove(ended.pid)
        log = self._logs.get(name, "")
        self._pipes.drain(log)  # Whoever sees the exit must also see the complete log.
        is_interrupted = time.monotonic() < self.interrupted_until_s.pop(name, 0)  # by a shutdown of the machine
        lines = f"{ended.word} {ended.status}\n"  # such as "exit 0" or "signal 9"
        if is_interrupted:
            lines = f"interrupted\n{lines}"
        if lost_bytes := self._pipes.lost_bytes.get(log):
            lines = f"lost {lost_bytes}\n{lines}"
        is_free = append_to_record(f"live/{name}", lines.encode())  # True if no process holds the record's lock
        ended.reap()
        del self.pids[name]
        self.marks.pop(name, None)
        self.ending[name] = Ending(ended.word, ended.status, is_free, is_interrupted)

    def kill_orphans(self) -> None:
        """Send SIGKILL to the processes that exited replicas left running, and report the replicas that are fully gone.

        A replica's `ended` message is held back until those processes have exited too, so that its GPUs are really free
        when the daemon reuses them. This method does not wait. It runs again whenever a child process exits.

        A newly found orphan could come from any exited replica, so all unreported replicas wait for it.
        `ending.rest` has the PIDs of the killed processes for which a replica still waits.
        """
        if not self.ending:
            return
        orphans = {pid for pid in self.children() if pid not in self.names and self.is_left_behind(pid)}
        for pid in list(orphans):
            try:
                os.kill(pid, signal.SIGKILL)
            except OSError:  # The process exited or switched to another user.
                orphans.remove(pid)
        killed_earlier = {pid for ending in self.ending.values() for pid in ending.rest}
        for name, ending in list(self.ending.items()):
            still_exiting = ending.rest & orphans
            newly_found = orphans - killed_earlier  # A kill can create new orphans.
            ending.rest = still_exiting | newly_found
            if not ending.rest:
                del self.ending[name]
                self._report_exit(name, ending)

    def _report_exit(self, name: str, ending: Ending) -> None:
        """Complete a replica's log, and queue its `ended` message for every connected daemon."""
        log = self._logs.pop(name, "")
        self._pipes.drain(log)
        is_free = ending.is_free or is_unlocked(f"live/{name}")  # No process holds the record file's lock.
        is_free_json = "true" if is_free else "false"
        outcome = f'"is_free":{is_free_json},"{ending.word}":{ending.status}'  # `word` is "exit" or "signal".
        if ending.is_interrupted:
            outcome += ',"is_interrupted":true'
        if lost_bytes := self._pipes.lost_bytes.pop(log, 0):
            outcome += f',"lost_log_bytes":{lost_bytes}'
        for connection in self.connections.values():
            connection.queue_json(f'{{"name":{_quote(name)},"told":"ended",{outcome}}}')

    def children(self) -> list[int]:
        """Return the PIDs of the supervisor's children, or an empty list if the system does not list them."""
        data = b""
        try:
            while part := os.pread(self.children_file, READ_BYTES, len(data)):
                data += part
        except OSError:
            return []
        return list(map(int, data.split()))

    def is_left_behind(self, pid: int) -> bool:
        """Return whether an orphaned process was left by a replica that has exited, so that it is safe to kill.

        Return False if the process may belong to a replica that is still running, or if it gets time to finish. An
        output filter such as `tee` gets that time, and so does a process in the grace period of a stop.

        Running replicas that are subreapers keep their own orphans. `self.marks` has the `MARK` variables of the other
        running replicas, and the orphan's variable is compared with them.
        """
        is_awaited = self._filters.waiting and group_of(pid) in self._filters.waiting
        if is_awaited or self._stops.owns(pid):
            return False
        if not self.marks:
            return True
        try:
            with open(f"/proc/{pid}/environ", "rb", buffering=0) as file:
                variables = (file.readall() or b"").split(b"\0")
        except OSError:
            return False  # The process has exited or belongs to another user.
        marks = [variable for variable in variables if variable.startswith(MARK)]
        return bool(marks) and marks[0] not in self.marks.values()


class Ending:
    """A replica whose main process has exited but whose exit has not been reported yet.

    Attributes:
        word: Either "exit" or "signal".
        status: The exit code or signal number.
        is_free: Whether the lock on the replica's record had been released when the exit was recorded.
        is_interrupted: Whether the machine seemed to be shutting down.
        rest: The PIDs of leftover processes that were killed but have not exited yet.
    """

    __slots__ = ("is_free", "is_interrupted", "rest", "status", "word")

    def __init__(self, word: str, status: int, is_free: bool, is_interrupted: bool = False) -> None:
        self.is_interrupted = is_interrupted  # by a shutdown of the machine
        self.word = word  # "exit" or "signal"
        self.status = status
        self.is_free = is_free  # No process holds the record file's lock.
        self.rest: set[int] = set()  # the PIDs of leftover processes


class Demand:
    """An estimate of how many spare files or directories a pool should keep ready.

    The estimate is the size of the largest burst of requests so far, clamped between `least_count` and `most_count`. A
    burst ends when there is no request for `IDLE_MS`.
    """

    def __init__(self, least_count: int, most_count: int) -> None:
        self.wanted_count = least_count
        self.max_count = most_count
        self.burst_count = 0  # The number of requests since the last idle period.
        self.last_request_s = -math.inf  # The monotonic time of the last request.

    def record_request(self) -> None:
        """Count one request for a spare file or directory, and update the pool's target size.

        The target, `wanted_count`, grows to the largest burst of requests so far, up to `max_count`. A pause of
        `IDLE_MS` ends a burst.
        """
        now_s = time.monotonic()
        if now_s - self.last_request_s >= IDLE_MS / 1000:
            self.burst_count = 0
        self.burst_count += 1
        self.last_request_s = now_s
        if self.wanted_count < self.burst_count <= self.max_count:
            self.wanted_count = self.burst_count

    def is_idle(self) -> bool:
        """Return whether there were no requests in the last `IDLE_MS` milliseconds."""
        return time.monotonic() - self.last_request_s >= IDLE_MS / 1000


class FilePool:
    """A supply of empty files that are created in advance, so that replicas start faster.

    On some file systems, creating a file is as slow as starting a process, while adding a hard link is cheap. The
    supervisor therefore creates files while it is idle, and links them into place as replicas' record and log files.
    Unused files stay on disk for the next supervisor.
    """

    def __init__(self) -> None:
        """Take over the spare files that an earlier supervisor left, and remove all other entries of the pool.

        A spare file has a number as its name, is empty, and has no second hard link.
        """
        os.makedirs(POOL_DIR, mode=0o700, exist_ok=True)
        self.available: list[str] = []
        self.used: list[str] = []  # Pool entries that are now linked to their final paths.
        self.demand = Demand(MIN_POOL_SIZE, MAX_POOL_SIZE)
        self.made_count = 0
        self.is_stuck = False  # Set when file creation fails. Refilling resumes after the next request.
        for name in os.listdir(POOL_DIR):
            file_stat = os.stat(f"{POOL_DIR}/{name}")
            if name.isdecimal() and file_stat.st_nlink == 1 and not file_stat.st_size:
                self.available.append(f"{POOL_DIR}/{name}")
                self.made_count = max(self.made_count, int(name))
            else:
                self.used.append(f"{POOL_DIR}/{name}")
        self.unlink_used()

    def needs_refill(self) -> bool:
        return len(self.available) < self.demand.wanted_count and not self.is_stuck

    def is_low(self) -> bool:
        return len(self.available) < MIN_POOL_SIZE

    def make(self) -> None:
        """Add one empty file to the pool. If that fails, stop refilling the pool until a file is next requested."""
        self.made_count += 1
        path = f"{POOL_DIR}/{self.made_count}"
        try:
            os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600))
        except OSError:
            self.is_stuck = True
        else:
            self.available.append(path)

    def link_to(self, path: str) -> bool:
        """Create an empty file at `path` quickly, by hard-linking a spare file from the pool.

        Return False if the pool is empty, the path exists, its directory is missing, or the file system has no hard
        links. The caller then falls back to creating the file when it opens the path.
        """
        self.is_stuck = False  # If refilling the pool has failed, allow another try.
        self.demand.record_request()
        if not self.available:
            return False
        try:
            os.link(self.available[-1], path)
        except OSError:
            return False
        self.used.append(self.available.pop())
        return True

    def unlink_used(self) -> None:
        """Delete the pool's own names for the files that `link_to` has handed out.

        Such a file has two hard links: one in the pool's directory, and one at its final path, e.g. a replica's log.
        Only the first link is deleted, so the file itself remains.
        """
        while self.used:
            try:
                os.unlink(self.used.pop())
            except OSError:
                pass  # The next supervisor removes the link.


def claim(path: str, boot_id: str) -> int:
    """Lock a replica's record file, mark the replica as started, and return the file descriptor.

    Return -1 if the record is locked or the replica was already started or stopped. After a successful claim, the
    replica counts as started even if the supervisor is killed before it creates the process.

    `boot_id` identifies the machine's current boot. It is recorded so that a daemon can detect a reboot.
    """
    record = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(record, fcntl.LOCK_EX | fcntl.LOCK_NB)
        contents = os.read(record, READ_BYTES)
        if contents and any(word in contents for word in SPENT):  # already started or stopped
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


def append_to_record(path: str, line: bytes) -> bool:
    """Append a line to a replica's record file, and return True if no process still holds the file's lock.

    A held lock means that some of the replica's processes are still running. The result is also False if the line
    cannot be written, because the file was deleted or the disk is full. After a False result, the runtime must check
    for leftover processes.
    """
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
    """Return whether a record file exists and its lock has been released."""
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
    """Make this process a child subreaper, which adopts orphaned descendants. Return False if unsupported."""
    prctl = getattr(ctypes.CDLL(None), "prctl", None)
    return prctl is not None and prctl(SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0


def open_children_file() -> int:
    """Open the file that lists the children of this single-threaded process. Return -1 if there is none."""
    try:
        return os.open(f"/proc/self/task/{os.getpid()}/children", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return -1


def close_descriptors() -> None:
    """Close all file descriptors except stdin, stdout and stderr.

    The descriptor limit can be as high as a billion, so use /proc to find the open descriptors if possible.
    """
    try:
        numbers = [int(name) for name in os.listdir("/proc/self/fd")]
    except OSError:  # After `ulimit -n unlimited`, macOS reports a limit that is too large for `closerange`.
        os.closerange(3, min(os.sysconf("SC_OPEN_MAX"), log_pipes.MAX_DESCRIPTORS_COUNT))
        return
    for number in numbers:
        if number > 2:
            with contextlib.suppress(OSError):  # The descriptor that `listdir` used is already closed.
                os.close(number)


def main(root: str) -> int:
    """Start the supervisor in a background process. The parent returns as soon as the socket accepts connections.

    Return the exit code, which is `IN_USE` if another supervisor already serves `root`.
    """
    os.chdir(root)
    close_descriptors()
    lock = os.open(LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return IN_USE
    log_pipes.announce_capacity()  # Tell daemons for how many replicas this process can copy output.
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
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)  # Replicas must not inherit the daemon's raised limit.
    resource.setrlimit(resource.RLIMIT_NOFILE, (min([soft, *map(int, sys.argv[2:])]), hard))
    os._exit(main(sys.argv[1]))
