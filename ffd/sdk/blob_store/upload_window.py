"""Limit the large uploads that pass through the daemon at once, so that each ends before its timeout.

The daemon confirms a blob only when its store has it. On a slow link, parallel uploads would all time out together, and
so would their retries. The first one therefore goes alone, and each one's duration sets the limit for the next:

    in flight   took    next limit
    1           0.1 s   4, the maximum
    1           45 s    1
    4           100 s   2
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from ffd.sdk.http.keep_alive import Response

MAX_TIMEOUT_S = 600.0


class UploadTimeout(OSError):
    """Raised when the daemon does not confirm an upload in time. The text completes "the daemon at ADDRESS ..."."""


class UploadWindow:
    """The uploads of one client that are in flight. It aims for each to take at most half of `timeout_s`."""

    def __init__(self, max_count: int, timeout_s: float) -> None:
        self._max_count = max_count
        self._target_s = timeout_s / 2
        self._timeout_s = timeout_s
        self._limit_count = 1
        self._active_count = 0
        self._changed = threading.Condition()

    def send(self, request: Callable[[float], Response]) -> Response:
        """Wait for a turn, and call `request` with its timeout. After a timeout, later requests get twice as long."""
        with self._changed:
            self._changed.wait_for(lambda: self._active_count < self._limit_count)
            self._active_count += 1
            parallel_count = self._active_count
        timeout_s = self._timeout_s
        began_s = time.monotonic()
        next_count = 1  # after any failure
        try:
            response = request(timeout_s)
            if response.status < 300:
                elapsed_s = max(time.monotonic() - began_s, 0.001)
                next_count = int(parallel_count * self._target_s / elapsed_s)
            return response
        except OSError:
            if time.monotonic() - began_s < timeout_s:
                raise
            self._timeout_s = min(2 * timeout_s, MAX_TIMEOUT_S)
            raise UploadTimeout(f"did not confirm an upload in {timeout_s:g} s; its blob store may be slow") from None
        finally:
            with self._changed:
                self._active_count -= 1
                self._limit_count = max(1, min(next_count, self._max_count))
                self._changed.notify_all()
