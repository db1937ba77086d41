"""The retry loop of the SDK's blocking clients, `blob_store.client` and `runner.daemon_link`."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from ffd.errors import Refusal, Unavailable
from ffd.portable.notices import notice
from ffd.sdk.http.retry_after import delay_after
from ffd.sdk.retry import delays_s
from ffd.sdk.target import Target

T = TypeVar("T")

OUTAGE_NOTICE_S = 5.0  # do not warn about shorter outages, such as a quick restart
NEEDS_REPAIR = ("storage_full", "plugin", "internal")  # error codes of problems that only the operator can fix


class BlockingRetries:
    """The retry policy of one client, and the leader's last known address. Several threads may use it at once.

    Attributes:
        patience_s: How long a request is retried while the daemon is unavailable.
        repair_s: How long a request is retried while it fails with one of `NEEDS_REPAIR`.
        has_connected: Whether the daemon is known to exist. Until it is, requests are not retried.
    """

    def __init__(self, address: str, patience_s: float, repair_s: float, *, has_connected: bool) -> None:
        self.patience_s = patience_s
        self.repair_s = repair_s
        self.has_connected = has_connected
        self._home = address
        self._leader = address  # where the next request goes
        self._has_warned = False

    def run(self, request: Callable[[Target], T]) -> T:
        """Repeat a request until it succeeds, is refused, or has been retried for too long."""
        delays = delays_s()
        first_failures: dict[bool, float] = {}  # waiting for a daemon does not use up the time for a repair
        while True:
            try:
                result = self.run_once(request)
            except Unavailable as error:
                now_s, needs_repair = time.monotonic(), error.code in NEEDS_REPAIR
                delay_s = delay_after(error, next(delays))
                waited_s = now_s - first_failures.setdefault(needs_repair, now_s)
                if not self.has_connected or waited_s + delay_s > (self.repair_s if needs_repair else self.patience_s):
                    raise Refusal(error.message, code=error.code, hint=error.hint) if needs_repair else error from None
                if not self._has_warned and waited_s >= OUTAGE_NOTICE_S:
                    self._has_warned = True
                    notice(f"{error.message}; retrying")
                time.sleep(delay_s)
            else:
                if first_failures:
                    self._has_warned = False  # the next outage gets its own warning
                return result

    def run_once(self, request: Callable[[Target], T]) -> T:
        """Make a request without retries. If it is redirected, the next request goes to the leader."""
        target = Target(self._home)  # one for each try, so that threads do not undo each other's redirects
        target.address = self._leader
        try:
            return request(target)
        except Unavailable:
            self._leader = target.address
            raise
