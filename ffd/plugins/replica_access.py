"""The optional runtime interfaces behind `ffd exec`, `ffd stack` and `ffd port-forward`.

    async with runtime.exec(attempt, rank, Command(("nvidia-smi",))) as process:
        await process.close_input()
        while (output := await process.read()).exit_code is None:
            show(output.stdout, output.stderr)

Nothing is buffered without a limit: a write waits until the other side reads.
"""

from contextlib import AbstractAsyncContextManager
from typing import Protocol

import msgspec

from ffd.core.model import AttemptId
from ffd.errors import Refusal

__all__ = [
    "Command",
    "Connection",
    "Output",
    "Process",
    "SupportsExec",
    "SupportsLogNotes",
    "SupportsPortForward",
    "TerminalSize",
    "not_listening",
    "not_running",
    "replica_ended",
]


class TerminalSize(msgspec.Struct, frozen=True):
    rows: int
    columns: int


class Command(msgspec.Struct, frozen=True):
    """A command to run in a replica.

    Attributes:
        argv: The program, which is looked up on the task's PATH, and its arguments.
        terminal: The initial size of the command's terminal, or None to connect the command to pipes.
        term: The value of $TERM for a command with a terminal.
        on_host: Run the command outside the Apptainer container of a local or Slurm replica, if it has one.
    """

    argv: tuple[str, ...]
    terminal: TerminalSize | None = None
    term: str = "xterm"
    on_host: bool = False


class Output(msgspec.Struct, frozen=True):
    """A piece of a command's output. A terminal has only `stdout`.

    The last piece has an `exit_code`, which follows the shell's convention: 127 if the program does not exist, and
    128 + N after signal N.
    """

    stdout: bytes = b""
    stderr: bytes = b""
    exit_code: int | None = None


class Process(Protocol):
    """A command that runs in a replica. One asyncio task may read while another calls the other methods."""

    async def read(self) -> Output:
        """Wait for more output. Raise `replica_ended()` if the replica ends first."""
        ...

    async def write(self, data: bytes) -> None:
        """Write to the command's stdin. The data is discarded if the command has closed its stdin."""
        ...

    async def close_input(self) -> None:
        """Signal the end of stdin. This has no effect on a terminal."""
        ...

    async def resize(self, size: TerminalSize) -> None:
        """Change the size of the terminal, if there is one."""
        ...


class Connection(Protocol):
    """A TCP connection to a replica. One asyncio task may read while another writes."""

    async def read(self) -> bytes:
        """Wait for more data. Return b"" when the replica has closed the connection."""
        ...

    async def write(self, data: bytes) -> None:
        """Send data. It is discarded if the replica has closed the connection."""
        ...

    async def close_input(self) -> None:
        """Tell the replica that no more data follows, if the runtime can. Reading continues."""
        ...


class SupportsExec(Protocol):
    def exec(self, attempt: AttemptId, rank: int, command: Command, /) -> AbstractAsyncContextManager[Process]:
        """Run a command with the directory, variables and GPUs of a running replica's program.

        The command and everything that it starts are killed when the block exits, the replica ends or the daemon dies.
        Raises `Refusal` if the replica is not running or the operator has not allowed this, and `Unavailable` if the
        replica cannot be reached.
        """
        ...


class SupportsPortForward(Protocol):
    def connect(self, attempt: AttemptId, rank: int, port: int, /) -> AbstractAsyncContextManager[Connection]:
        """Connect to a port of a running replica. This must not reach the daemon, which trusts local connections.

        Raises the same errors as `SupportsExec.exec`. If nothing listens, this call or the first `Connection.read`
        raises `not_listening(port)`.
        """
        ...


class SupportsLogNotes(Protocol):
    async def add_log_note(self, attempt: AttemptId, rank: int, text: bytes, /) -> None:
        """Add lines to a running replica's log, now or at its end. Do nothing if the replica has ended."""
        ...


def not_running(rank: int) -> Refusal:
    return Refusal(f"rank {rank} is not running", code="conflict", hint="see its state with `ffd describe`")


def replica_ended() -> Refusal:
    return Refusal("the task ended, so the command was killed", code="conflict")


def not_listening(port: int) -> Refusal:
    return Refusal(f"the task is not listening on port {port}", code="conflict", field="port")
