"""The program of a daemon that `spawn` starts in the background.

Its stdout is a socket to the command that started it, the *owner*, and its stderr is the log. A *temporary* daemon is
started for a command and exits by itself. A *lasting* one runs until it is stopped.
"""

import gc
import json
import os
import socket
import sys
from contextlib import suppress
from typing import Any

from ffd.errors import FfdError, PluginError, only_error
from ffd.host import blas_threads

SEND_TIMEOUT_S = 1.0  # A suspended owner must not stall the daemon.
IMPORT_GC_THRESHOLD = 200_000  # Imports create many objects and almost no garbage.


class Owner:
    """The connection to the process that started this daemon. `spawn` describes the messages."""

    def __init__(self, descriptor: int) -> None:
        self.socket = socket.socket(fileno=descriptor)
        self.socket.settimeout(SEND_TIMEOUT_S)

    def send(self, **fields: Any) -> None:
        """Send one message, unless the owner is gone or the connection is closed."""
        with suppress(OSError):
            self.socket.sendall(json.dumps(fields).encode() + b"\n")

    def report_ready(self, address: str, notice: str = "", suspended: tuple[str, ...] = ()) -> None:
        self.send(address=address, pid=os.getpid(), notice=notice, suspended=suspended)


def serve(request: dict[str, Any]) -> int:
    """Run the daemon that `request` describes in a child process, and return its exit code there. The parent exits."""
    if os.fork():  # The owner need not wait for the daemon, and a kill of its process tree does not reach the daemon.
        os._exit(0)
    owner = Owner(os.dup(1))
    os.dup2(2, 1)
    try:
        if "temporary" in request:
            _run_temporary(request["temporary"], owner)
        else:
            _run_lasting(request["config"], request["flags"], owner)
    except (FfdError, OSError, ExceptionGroup) as raised:
        error = only_error(raised) if isinstance(raised, ExceptionGroup) else raised
        if isinstance(error, OSError):
            error = PluginError(str(error))
        if not isinstance(error, FfdError):
            raise
        kind = type(error).__name__
        owner.send(error=kind, message=error.message, code=error.code, hint=error.hint, field=error.field)
        print(f"error: {error.message}", file=sys.stderr)
        return 1
    finally:
        owner.socket.detach()  # The owner waits until the exit of this process closes the socket.
    return 0


def _run_temporary(options: dict[str, Any], owner: Owner) -> None:
    import anyio

    from ffd.cli.lifecycle import spawn, temporary

    gc.freeze()  # The daemon's first collections would scan all that it has imported.
    anyio.run(temporary.run, spawn.Temporary(**options), owner)


def _run_lasting(config: str | None, flags: dict[str, Any], owner: Owner) -> None:
    import anyio

    from ffd.cli.daemon_settings import settings_to_start
    from ffd.cli.lifecycle import lasting
    from ffd.cli.session import Session

    session = Session()
    session.flags["state"] = flags.get("state_dir", "")
    flags |= {name: tuple(value) for name, value in flags.items() if isinstance(value, list)}
    settings = settings_to_start(session, config, flags)
    anyio.run(lasting.run, settings, owner.report_ready)


def main(request: dict[str, Any]) -> None:
    gc.set_threshold(IMPORT_GC_THRESHOLD)
    blas_threads.limit_on_import()
    sys.exit(serve(request))


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
