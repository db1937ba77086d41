"""Wait for a condition that has no event.

    eventually(path.exists)
    status = await eventually_async(client.status, lambda status: status.role == "leader")

Prefer the second form for comparisons: on a timeout, it shows the last status and not just `False`.
"""

import inspect
import time
from collections.abc import Callable
from typing import Any

import anyio

TIMEOUT_S = 120.0
MIN_PAUSE_S, MAX_PAUSE_S = 0.01, 0.25


def eventually(
    probe: Callable[[], Any], accept: Callable[[Any], object] = bool, *, what: str = "", timeout_s: float = TIMEOUT_S
) -> Any:
    """Call `probe` until `accept` is true for its value, and return that value."""
    start_s = time.monotonic()
    while not accept(value := probe()):
        if time.monotonic() - start_s > timeout_s:
            raise _timed_out(what, timeout_s, f"the last value was {value!r}")
        time.sleep(_pause_s(start_s))
    return value


async def eventually_async(
    probe: Callable[[], Any], accept: Callable[[Any], object] = bool, *, what: str = "", timeout_s: float = TIMEOUT_S
) -> Any:
    """Wait like `eventually`, in an event loop. `probe` may return an awaitable, which the deadline cancels."""
    start_s, outcome = time.monotonic(), "the first call did not return"
    with anyio.move_on_after(timeout_s):
        while True:
            value = probe()
            if inspect.isawaitable(value):
                value = await value
            if accept(value):
                return value
            outcome = f"the last value was {value!r}"
            await anyio.sleep(_pause_s(start_s))
    raise _timed_out(what, timeout_s, outcome)


def _pause_s(start_s: float) -> float:
    """Poll less often as time passes, to leave the CPU to the processes that the test waits for."""
    return min(max((time.monotonic() - start_s) / 20, MIN_PAUSE_S), MAX_PAUSE_S)


def _timed_out(what: str, timeout_s: float, outcome: str) -> AssertionError:
    return AssertionError(f"timed out after {timeout_s:g} s waiting for {what or 'a condition'}; {outcome}")
