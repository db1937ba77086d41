"""What the task wrapper and the artifact wrapper share: they read a plan, run a program, and exit as it did.

A task's start waits for this module. It therefore uses the C modules behind `json` and `signal`, because importing
those two takes as long as starting Python.
"""

from __future__ import annotations

import os
import resource
import sys
from _json import make_scanner

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
    from typing import Any, NoReturn
else:
    import _signal as signal

PLAN_VARIABLE = "FFD_STAGING_"  # and a number. The size of one variable is limited, so a plan can need several.
# The program receives these signals too, because they are sent to the process group. It decides whether to exit.
GROUP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
IGNORED_BY_PYTHON = (signal.SIGPIPE, signal.SIGXFSZ)
START_HINT = "check that a script starts with a line such as #!/bin/sh, and that this interpreter exists"


class _JsonOptions:
    strict = True
    object_hook = object_pairs_hook = None
    parse_float = parse_constant = float
    parse_int = int


def pop_plan(env: dict[str, str]) -> Any:
    """Remove the plan, which is the runtime's instructions to a wrapper, from `env` and return it."""
    parts: list[str] = []
    while f"{PLAN_VARIABLE}{len(parts)}" in env:
        parts.append(env.pop(f"{PLAN_VARIABLE}{len(parts)}"))
    options: Any = _JsonOptions
    return make_scanner(options)("".join(parts), 0)[0]


def wait_for_child(pid: int) -> int:
    """Wait for the child process `pid`, and return its exit code, which is -N after the signal N.

    Reap other children too: in a GPU task, the program's orphaned processes can become children of a wrapper.
    """
    while True:
        child, status = os.wait()
        if child == pid:
            return os.waitstatus_to_exitcode(status)


def exit_as(code: int) -> NoReturn:
    """Exit with `code`. If it is -N, end this process with signal N instead."""
    sys.stderr.flush()
    if code < 0:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # Do not overwrite the program's core dump.
        if -code != signal.SIGKILL:
            signal.signal(-code, signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)
