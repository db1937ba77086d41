"""Print a line regularly while a task's program waits for the daemon, so that its progress timeouts do not expire."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ffd.portable.keepalive import WAITING_NOTICE
from ffd.portable.notices import notice


@contextmanager
def waiting_notices(interval_ms: int) -> Iterator[None]:
    """Print `WAITING_NOTICE` after each interval that the block lasts, unless the interval is 0."""
    ended = threading.Event()

    def print_notices() -> None:
        while not ended.wait(interval_ms / 1000):
            notice(WAITING_NOTICE)

    if interval_ms:
        with suppress(RuntimeError):  # The process is exiting, or has reached its limit of threads.
            threading.Thread(target=print_notices, daemon=True).start()
    try:
        yield
    finally:
        ended.set()
