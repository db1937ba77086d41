"""Error boundaries for the daemon's asyncio tasks. No other daemon module may catch `Exception`.

Every long-lived task runs inside `run_guarded`. An exception is never swallowed. It is passed to the parent, which ends
the leader term or stops the daemon. Cancellation and simulated crashes are not caught.
"""

from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from typing import Any

Failed = Callable[[str, Exception], None]


async def capture_error(work: Callable[[], Awaitable[None]]) -> Exception | None:
    """Run `work` and return the exception that it raised, or None if it succeeded.

    Use this when a failure for one object must not stop the processing of others.
    """
    try:
        await work()
    except Exception as error:  # noqa: BLE001 - the caller handles the error
        return error
    return None


async def run_guarded(name: str, work: Callable[[], Awaitable[None]], failed: Failed) -> None:
    """Run `work`, and call `failed(name, error)` if it raises an exception."""
    error = await capture_error(work)
    if error is not None:
        failed(name, error)


def run_into(outcome: Future[Any], work: Callable[[], object]) -> None:
    """Pass the result or the exception of `work` to another thread."""
    try:
        outcome.set_result(work())
    except Exception as error:  # noqa: BLE001 - the other thread raises it
        outcome.set_exception(error)
