"""Let `ffd stack` read the Python stacks of this process. `import ffd` calls `register` inside a task.

After registration, a thread that receives SIGURG writes its own stack to a deleted file that the process keeps open.
`ffd.plugins.runtime.stack_probe` finds that file in /proc, so there is no list of processes that could become stale: a
forked child inherits the file and the handler, and `exec` drops both. The handler is C code and does not need the GIL.

* SIGURG is ignored by default, so a signal that races with `exec` or with the interpreter's shutdown is harmless.
* Each thread dumps only itself. Reading the frames of a thread that is running often crashes the interpreter.
"""

from __future__ import annotations

import faulthandler
import os

SIGURG = 23  # importing `signal` would take longer than the rest of `import ffd`
FILE_PREFIX = "ffd-stacks-"
DIRECTORIES = ("/dev/shm", "/tmp")


def register() -> None:
    """Install the handler, unless the program already uses SIGURG or the system is not Linux."""
    try:
        with open("/proc/self/status", "rb", buffering=0) as status:
            caught = int(status.readall().partition(b"\nSigCgt:")[2].split()[0], 16)
    except (OSError, ValueError, IndexError):
        return
    if caught >> (SIGURG - 1) & 1:  # for example by a library that is written in Go
        return
    for directory in DIRECTORIES:
        path = f"{directory}/{FILE_PREFIX}{os.urandom(8).hex()}"
        try:
            fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o600)
            os.unlink(path)
            faulthandler.register(SIGURG, fd, all_threads=False)
        except (OSError, RuntimeError):
            continue
        return
