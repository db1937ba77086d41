"""Turn each SSH channel of `ffd ssh-proxy` into one call to the daemon.

    shell, exec, the sftp subsystem     Exec.Run
    direct-tcpip (-L, -D, -W)           Exec.PortForward

Each direction waits for its receiver, so a channel buffers only a few of SSH's windows, and a stalled channel does
not hold up the others.

`ssh_server` creates a `CommandChannel` or `PortChannel` for each request, and starts its `run`.
"""

import signal
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import anyio
import asyncssh

from ffd.cli import exit_codes
from ffd.cli.debugging.exec import READ_BYTES
from ffd.display import terminal
from ffd.errors import FfdError
from ffd.proto.ffd.v1 import exec_pb2 as pb
from ffd.runner.shell import USED

if TYPE_CHECKING:
    from asyncssh.channel import SSHChannel

    from ffd.client.client import Client

SSH_ERROR = 255  # ssh's exit code if the command has none
NOT_FOUND = 127  # a shell's exit code for a missing program
# Updates the file by which `ffd shell` notices use, so that short commands keep it from idling. Other tasks lack it.
MARK_USE = f'[ ! -w "$FFD_SPOOL_DIR/{USED}" ] || true >"$FFD_SPOOL_DIR/{USED}"; '
# A command runs in Bash if the task has it, like a prompt or a `run` script. Debian's sh has no `source`, and reads
# `train &> log` as a background job, which ends with the session. Bash may read .bashrc if its stdin is a socket.
START_COMMAND = 'command -v bash >/dev/null && exec bash --norc -c "$1"; exec /bin/sh -c "$1"'
# Distributions keep sftp-server outside the PATH.
SFTP_DIRS = "/usr/lib/openssh:/usr/libexec/openssh:/usr/lib/ssh:/usr/libexec/ssh:/usr/libexec"
START_SFTP = f"PATH=$PATH:{SFTP_DIRS}; command -v sftp-server >/dev/null || exit {NOT_FOUND}; exec sftp-server"
# The programs that file tools start in the task, and what to do if one is missing.
REMEDIES = {
    "sftp-server": (
        "scp and sftp need it; install the package openssh-sftp-server in the task's image, or use `scp -O` if the "
        "image has scp, or download with `ffd cp`"
    ),
    "scp": "install the package openssh-client in the task's image, or download with `ffd cp`",
    "rsync": "install rsync in the task's image, or download with `ffd cp`",
    "git-upload-pack": "install git in the task's image",
    "git-receive-pack": "install git in the task's image",
    "git-upload-archive": "install git in the task's image",
}
NEED_USER_NAME = ("scp", "sftp-server")  # A pod's UID often has none.


class Channel(ABC):
    """Adapts asyncssh's callbacks for one channel to `_read` and `_write`. A subclass makes the call in `_serve`."""

    _channel: SSHChannel[bytes]  # set once `_is_open` is

    def __init__(self, client: Client, replica: pb.ReplicaRef) -> None:
        self._client = client
        self._replica = replica
        self._scope = anyio.CancelScope()  # cancelled when the channel has closed
        self._is_open = anyio.Event()
        self._input: deque[bytes | pb.TerminalSize] = deque()  # b"" is the end of the data.
        self._has_input = anyio.Event()
        self._is_taking_input = False
        self._is_flushed = anyio.Event()
        self._is_flushed.set()

    async def run(self) -> None:
        """Serve the channel until both sides have closed it. If ssh closes it first, the daemon ends the call."""
        with self._scope:
            with suppress(BrokenPipeError):  # ssh has closed the channel.
                await self._serve()
            if self._is_open.is_set():
                self._channel.close()
                await self._channel.wait_closed()

    def end_if_abandoned(self) -> None:
        """End the call if ssh has closed the channel. asyncssh does not report that while input is unread."""
        if self._is_open.is_set() and self._channel.is_closing():
            self._channel.close()

    @abstractmethod
    async def _serve(self) -> None: ...

    async def _read(self) -> bytes | pb.TerminalSize:
        await self._is_open.wait()
        while not self._input:
            self._has_input = anyio.Event()
            self._take_buffered_input()
            await self._has_input.wait()
        return self._input.popleft()

    def _take_buffered_input(self) -> None:
        """Move all that asyncssh has buffered to `_input`, or else wait for the next packet.

        Each time asyncssh resumes, it lets ssh send a full window. Taking only a part would let its buffer grow without
        a limit.
        """
        self._is_taking_input = True
        self._channel.resume_reading()
        self._is_taking_input = False
        if self._input:
            self._channel.pause_reading()

    async def _write(self, data: bytes, datatype: int | None = None) -> None:
        if data:
            await self._is_open.wait()
            self._channel.write(data, datatype)
            await self._is_flushed.wait()

    def _add_input(self, item: bytes | pb.TerminalSize) -> None:
        self._input.append(item)
        self._has_input.set()

    # -------------------------------------------------------------------------------------------- asyncssh's callbacks

    def connection_made(self, chan: Any) -> None:
        self._channel = chan
        self._channel.set_write_buffer_limits(0)
        self._is_open.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._scope.cancel()

    def data_received(self, data: bytes, datatype: int | None) -> None:
        for start in range(0, len(data), READ_BYTES):
            self._add_input(data[start : start + READ_BYTES])
        if not self._is_taking_input:
            self._channel.pause_reading()

    def eof_received(self) -> bool:
        self._add_input(b"")
        return True  # The output stays open.

    def pause_writing(self) -> None:
        self._is_flushed = anyio.Event()

    def resume_writing(self) -> None:
        self._is_flushed.set()


class CommandChannel(Channel, asyncssh.SSHServerSession[bytes]):
    """A shell, a command or the SFTP server. ssh's variables and terminal modes are ignored."""

    _channel: asyncssh.SSHServerChannel[bytes]

    def __init__(self, client: Client, replica: pb.ReplicaRef) -> None:
        super().__init__(client, replica)
        self._first = pb.ExecRequest(replica=replica)
        self._program = ""  # the first word of the command
        self._is_started = anyio.Event()
        self._has_output = False
        self._has_reader = True
        self._exit_code = SSH_ERROR

    async def _serve(self) -> None:
        await self._is_started.wait()
        try:
            await self._client._exec(self._first, self._requests(), self._deliver)
        except FfdError as error:
            await self._report(exit_codes.format_error(error))
        except BrokenPipeError:  # As with `ffd exec`, a command that was cut short must not appear to have succeeded.
            self._exit_code = 128 + signal.SIGPIPE
        else:
            if self._exit_code and not self._has_output:
                await self._report(_explain_failed_start(self._program, self._exit_code))
        self._channel.write_eof()
        self._channel.exit(self._exit_code)

    async def _requests(self) -> AsyncIterator[pb.ExecRequest]:
        while True:  # A terminal can be resized after the end of the input.
            item = await self._read()
            if isinstance(item, pb.TerminalSize):
                yield pb.ExecRequest(terminal=item)
            else:
                yield pb.ExecRequest(stdin=item, close_input=not item)

    async def _deliver(self, response: pb.ExecResponse) -> None:
        if response.stdout:
            self._has_output = True
            if not self._has_reader:
                raise BrokenPipeError
        await self._write(response.stdout)
        await self._write(response.stderr, asyncssh.EXTENDED_DATA_STDERR)
        if response.HasField("exit_code"):
            self._exit_code = response.exit_code

    async def _report(self, lines: list[str]) -> None:
        """Write ffd's own message to the command's stderr. With a terminal, the user's is in raw mode."""
        end = "\r\n" if self._first.HasField("terminal") else "\n"
        text = "".join(terminal.cell(line) + end for line in lines)
        await self._write(text.encode(errors="backslashreplace"), asyncssh.EXTENDED_DATA_STDERR)

    # -------------------------------------------------------------------------------------------- asyncssh's callbacks

    def connection_made(self, chan: Any) -> None:
        super().connection_made(chan)
        # asyncssh has no callback for OpenSSH's "end of write", but looks up the handler of any request by this name.
        chan._process_eow_at_openssh_dot_com_request = self._reader_closed

    def _reader_closed(self, packet: object) -> bool:
        self._has_reader = False
        return True

    def pty_requested(self, term_type: str, term_size: tuple[int, int, int, int], term_modes: object) -> bool:
        self._first.term = term_type
        self._first.terminal.CopyFrom(_terminal_size(term_size[0], term_size[1]))
        return True

    def terminal_size_changed(self, width: int, height: int, pixwidth: int, pixheight: int) -> None:
        if self._input and isinstance(self._input[-1], pb.TerminalSize):
            self._input.pop()
        self._add_input(_terminal_size(width, height))

    def shell_requested(self) -> bool:
        return True

    def exec_requested(self, command: str) -> bool:
        self._first.argv[:] = ("/bin/sh", "-c", MARK_USE + START_COMMAND, "sh", command)
        self._program = command.partition(" ")[0]
        return True

    def subsystem_requested(self, subsystem: str) -> bool:
        if subsystem != "sftp":
            return False
        self._first.argv[:] = ("/bin/sh", "-c", MARK_USE + START_SFTP)
        self._program = "sftp-server"
        return True

    def session_started(self) -> None:
        self._is_started.set()


def _explain_failed_start(program: str, exit_code: int) -> list[str]:
    """Return advice for a file tool whose program failed in the task before it answered. Other programs get none."""
    if exit_code == NOT_FOUND and program in REMEDIES:
        return [f"error: the task has no {program}", f"hint: {REMEDIES[program]}"]
    if program in NEED_USER_NAME:
        return [f"hint: {program} needs an entry for the task's UID in /etc/passwd; add it to the image, or use rsync"]
    return []


def _terminal_size(columns: int, rows: int) -> pb.TerminalSize:
    """Convert a size from ssh, which sends zeros if it has no terminal itself."""
    return pb.TerminalSize(rows=rows or 24, columns=columns or 80)


class PortChannel(Channel, asyncssh.SSHTCPSession[bytes]):
    """A connection to one of the task's ports. `warn` is given the reason if the connection fails."""

    def __init__(self, client: Client, replica: pb.ReplicaRef, port: int, warn: Callable[[str], None]) -> None:
        super().__init__(client, replica)
        self._port = port
        self._warn = warn
        self._has_answer = anyio.Event()
        self._failure = ""  # why the port was not reached

    async def wait_until_connected(self) -> PortChannel:
        """Return this channel once the daemon has reached the port, or else make asyncssh refuse the channel."""
        await self._has_answer.wait()
        if self._failure:
            raise asyncssh.ChannelOpenError(asyncssh.OPEN_CONNECT_FAILED, self._failure)
        return self

    async def _serve(self) -> None:
        first = pb.PortForwardRequest(replica=self._replica, port=self._port)
        try:
            await self._client._port_forward(first, self._requests(), self._deliver)
        except FfdError as error:
            self._warn(f"a connection failed: {error.message}")
            if not self._has_answer.is_set():
                self._failure = error.message
                self._has_answer.set()
        else:
            self._channel.write_eof()

    async def _requests(self) -> AsyncIterator[pb.PortForwardRequest]:
        while data := await self._read():
            assert isinstance(data, bytes)
            yield pb.PortForwardRequest(data=data)
        yield pb.PortForwardRequest(close_input=True)

    async def _deliver(self, response: pb.PortForwardResponse) -> None:
        self._has_answer.set()
        await self._is_open.wait()
        await self._write(response.data)
