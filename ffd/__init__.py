"""ffd, the FlowForge daemon: one writer decides; everybody else reports.

For Python programs this package is two things, each loaded on first use so that `import ffd` stays light:
- inside a task, what it needs of the daemon: `ffd.get_input()`, `ffd.set_output()`, `ffd.progress()` ...
- anywhere, workflows: `run = ffd.submit("train.yaml", lr=3e-4)`, `ffd.run("llm.42")` ...
`ffd.aio` has both for asyncio.
"""

from __future__ import annotations

TYPE_CHECKING = False  # type checkers take the name as True; importing `typing` would cost more than all the rest
if TYPE_CHECKING:
    from ffd import aio
    from ffd.sdk import (
        Context,
        Superseded,
        barrier,
        current,
        get_input,
        load_checkpoint,
        log,
        params,
        progress,
        save_checkpoint,
        set_output,
        should_stop,
        stop_reason,
    )
    from ffd.sdk.run_calls import RunFailed
    from ffd.sdk.runs import Daemon, Run, Task, connect, run, runs, submit

__version__ = "0.2.0"

__all__ = [
    "Context",
    "Daemon",
    "Run",
    "RunFailed",
    "Superseded",
    "Task",
    "aio",
    "barrier",
    "connect",
    "current",
    "get_input",
    "load_checkpoint",
    "log",
    "params",
    "progress",
    "run",
    "runs",
    "save_checkpoint",
    "set_output",
    "should_stop",
    "stop_reason",
    "submit",
]

_OF_RUNS = ("Daemon", "Run", "RunFailed", "Task", "connect", "run", "runs", "submit")


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module 'ffd' has no attribute {name!r}")
    import importlib
    import sys

    if sys.version_info < (3, 9):  # noqa: UP036 (a copy beside a program may meet any)
        raise ImportError("ffd needs Python 3.9 or newer")
    if name == "aio":
        value: object = importlib.import_module("ffd.aio")
    else:
        value = getattr(importlib.import_module("ffd.sdk.runs" if name in _OF_RUNS else "ffd.sdk"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
