"""Let `ffd stack` read the Python stacks of this process with a signal, for when it cannot read them from outside.

Inside a task, `import ffd` calls `register`. So does the `sitecustomize` module of `ffd.plugins.runtime.stack_hook`,
which contains this file's text. The code must therefore run on Python 3.6, and import only the standard library.

After registration, a thread that receives SIGURG writes its own stack to a deleted file that the process keeps open.
`ffd.plugins.runtime.stack_probe` finds that file in /proc, so there is no list of processes that could become stale: a
forked child inherits the file and the handler, and `exec` drops both. The handler is C code and does not need the GIL.

* SIGURG is ignored by default, so a signal that races with `exec` or with the interpreter's shutdown is harmless.
* Each thread dumps only itself. Reading the frames of a thread that is running often crashes the interpreter.
* The file is closed if the program sets its own handler for SIGURG, so the probe does not trigger that handler.

The signal can still crash a thread in the middle of a Python function call. In loops that only make calls, that happens
up to once in 1,600 dumps on Python 3.11, and has not been seen on 3.9 or 3.13. Native code is not at risk.
"""

import faulthandler
import os
import sys

SIGURG = 23  # importing `signal` would take longer than the rest of `import ffd`
FILE_PREFIX = "ffd-stacks-"
DIRECTORIES = ("/dev/shm", "/tmp")
# The file's permissions tell the probe whether the program has imported ffd, which marks it as more than a launcher.
_IMPORTED_MODE, _AUTOMATIC_MODE = 0o600, 0o700
_FIRST_DESCRIPTOR = 1000  # The program's own files get the same numbers as without ffd.


def register(is_automatic: bool = False) -> None:
    """Install the handler, unless the program already uses SIGURG or the system is not Linux.

    `is_automatic` means that `sitecustomize` calls this, and not `import ffd`.
    """
    signals = sys.modules.get("_signal")  # Only a program that embeds Python may lack this module.
    guard = getattr(signals, "signal", None)
    # After an earlier registration, `guard` is the wrapper from `_unregister_on_takeover`.
    if hasattr(guard, "ffd_mark_imported") and not is_automatic:
        guard.ffd_mark_imported()  # type: ignore[union-attr]
    if (is_automatic and guard is None) or not _is_signal_free():
        return
    for directory in DIRECTORIES:
        try:
            fd = _open_deleted_file(directory, _AUTOMATIC_MODE if is_automatic else _IMPORTED_MODE)
            faulthandler.register(SIGURG, fd, all_threads=False)
        except (OSError, RuntimeError):
            continue
        if guard is not None:
            _unregister_on_takeover(vars(signals), fd)
        return


def _is_signal_free() -> bool:
    """Return whether SIGURG has no handler. A library that is written in Go installs one, for example."""
    try:
        with open("/proc/self/status", "rb", buffering=0) as status:
            caught = int(status.readall().partition(b"\nSigCgt:")[2].split()[0], 16)
    except (OSError, ValueError, IndexError):
        return False
    return not caught >> (SIGURG - 1) & 1


def _open_deleted_file(directory: str, mode: int) -> int:
    import fcntl

    path = f"{directory}/{FILE_PREFIX}{os.urandom(8).hex()}"
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, mode)
    os.unlink(path)
    try:
        moved = fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, _FIRST_DESCRIPTOR)
    except OSError:  # The limit on open files is lower.
        return fd
    os.close(fd)
    return moved


def _unregister_on_takeover(signals: "dict[str, object]", fd: int) -> None:
    """Wrap the function behind `signal.signal`, because /proc does not show whose handler a signal has."""
    original, file = signals["signal"], os.fstat(fd)

    def is_open() -> bool:
        try:
            return os.path.samestat(file, os.fstat(fd))
        except OSError:
            return False

    def signal(signalnum: int, handler: object) -> object:
        if signalnum == SIGURG and is_open():
            faulthandler.unregister(SIGURG)
            os.close(fd)
        return original(signalnum, handler)  # type: ignore[operator]

    def mark_imported() -> None:
        if is_open():
            os.fchmod(fd, _IMPORTED_MODE)

    signal.__module__, signal.__qualname__, signal.__doc__ = "_signal", "signal", original.__doc__
    vars(signal)["ffd_mark_imported"] = mark_imported
    signals["signal"] = signal
