"""The asyncio version of the Python SDK.

The functions have the same names and arguments as their blocking counterparts in `ffd`. The functions `connect`,
`current`, `progress`, `log`, `should_stop` and `stop_reason` never wait for the daemon, so call them without `await`.

If you cancel a call to `set_output` or `save_checkpoint`, the daemon may or may not have stored the value.

The workflow client (`submit`, `run`, `runs` and `connect`) is loaded from `ffd.sdk.aruns` on first use.
"""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, TypeVar

from ffd.sdk.reporting.lead_role import require_lead_role
from ffd.sdk.results.artifacts import verify_artifacts
from ffd.sdk.task import current, log, output_text, pick_input, progress, should_stop, stop_reason
from ffd.sdk.task_api.masking import hide_secrets, restore_secrets
from ffd.sdk.task_api.queue_worker import Worker, check_finished
from ffd.sdk.task_api.session import current_session
from ffd.sdk.values import check_name, encode_object

if TYPE_CHECKING:
    from ffd.sdk.aruns import Daemon, Run, Task, connect, run, runs, submit

__all__ = [
    "Daemon",
    "Run",
    "Task",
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
    "work_queue",
]

_Value = TypeVar("_Value")
_WORKFLOW_CLIENT_NAMES = ("Daemon", "Run", "Task", "connect", "run", "runs", "submit")


def __getattr__(name: str) -> object:
    if name not in _WORKFLOW_CLIENT_NAMES:
        raise AttributeError(f"module 'ffd.aio' has no attribute {name!r}")
    from ffd.sdk import aruns

    return getattr(aruns, name)


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


async def get_input(reference: str) -> Any:
    """Return the upstream output named by `reference`, e.g. `"tokenize.rows"`. See `ffd.get_input`."""
    session = current_session()
    value = pick_input(await session.join(session.inputs()), reference)
    await asyncio.to_thread(verify_artifacts, reference, value)
    return value


async def params() -> dict[str, Any]:
    """Return the workflow's parameters with their declared types. See `ffd.params`."""
    session = current_session()
    return copy.deepcopy((await session.join(session.inputs())).params)


async def set_output(name: str, value: Any) -> None:
    """Set an output of this task like `ffd.set_output`, and wait until the value is stored durably."""
    text = output_text(name, value)
    session = current_session()
    await session.join(session.set_output(name, text))


async def save_checkpoint(value: dict[str, Any], *, wait: bool = True) -> bool:
    """Save a checkpoint, and return whether the daemon has stored it durably. See `ffd.save_checkpoint`."""
    require_lead_role("save checkpoints")
    text = hide_secrets(encode_object(value, "the checkpoint"))
    session = current_session()
    return await session.join(session.save_checkpoint(text, wait))


async def load_checkpoint() -> dict[str, Any] | None:
    """Return the latest checkpoint, or None if there is no checkpoint. See `ffd.load_checkpoint`."""
    session = current_session()
    return restore_secrets(await session.join(session.load_checkpoint()))


async def barrier(name: str, timeout_s: float | None = None) -> None:
    """Wait until every replica of the gang has reached the named barrier. See `ffd.barrier`."""
    check_name(name, "a barrier's name")
    session = current_session()
    await session.join(session.barrier(name, timeout_s))


async def work_queue(
    values: Iterable[_Value],
    function: Callable[[_Value], Awaitable[object]],
    *,
    durable: bool = False,
    keep_going: bool = False,
    skip_spare_workers: bool = False,
) -> None:
    """Share `values` among this task's items, and await `function` for one value at a time. See `ffd.work_queue`."""
    session = current_session()
    worker = Worker(session, values, durable, keep_going, skip_spare_workers)
    while await session.join(worker.advance()):
        try:
            check_finished(await function(worker.value))
        except Exception as error:
            if not worker.pass_over(error):
                await session.join(worker.fail(error))
                raise
    await session.join(worker.report_last_exception())
    worker.raise_failures()
