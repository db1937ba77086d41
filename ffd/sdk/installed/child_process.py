"""Start the child processes with which `ffd.execute` runs a workflow and the client reads runs without a daemon.

Their programs are in `ffd.cli.for_python`, which describes their messages.
"""

from __future__ import annotations

import json
import subprocess
import sys
from typing import Any

from ffd.errors import FfdError, PluginError, Refusal, Unavailable, WrongSettings

PRIVATE_STATE = "ffd.connect(state=...)"  # the origin of that setting
ERRORS = {kind.__name__: kind for kind in (PluginError, Refusal, Unavailable, WrongSettings)}


def start(program: str, *arguments: str, **options: Any) -> subprocess.Popen[bytes]:
    """Start a program with pipes as its stdin and stdout. `options` are those of `Popen`.

    It gets its own session, so that ctrl+c or a notebook's interrupt reaches only this process.
    """
    path_option = "-I" if sys.flags.isolated else "-P"  # The user's files must not replace ffd's imports.
    command = (sys.executable, path_option, "-m", f"ffd.cli.for_python.{program}", *arguments)
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True, **options)


def decode_reply(line: bytes, subject: str) -> dict[str, Any]:
    """Return a program's reply, or raise the error in it. `subject` names the program if there is no reply."""
    if not line.endswith(b"\n"):
        raise Unavailable(f"{subject} ended unexpectedly", hint="`ffd ls` shows the state of your runs")
    reply: dict[str, Any] = json.loads(line)
    if "error" in reply:
        raise ERRORS.get(reply.pop("error"), FfdError)(**reply)
    return reply
