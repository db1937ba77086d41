"""Send keepalives, so that the daemon can tell a hung program from one that cannot reach it.

Only a task with a progress timeout needs them (see `ffd.daemon.execution.activity`).

The wrapper of rank 0 sends the keepalives, because a hung program may block every thread of its own process. While they
fail, it says so in the log, which then shows that the replica is cut off and not frozen. Those notices would hide a
hang from `timeout.idle`, so they end after `MAX_UNHEARD_MS`.
"""

from __future__ import annotations

import math
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ffd.errors import FfdError, Unavailable
from ffd.portable.keepalive import MAX_UNHEARD_MS
from ffd.portable.notices import notice
from ffd.runner.daemon_link import DaemonLink
from ffd.runner.setup import Setup

MIN_RESPONSE_S = 2.0
TOLERATED_FAILURES_COUNT = 1  # A redirect to a new leader is a failure too.
NOTICES_PER_TIMEOUT = 3


@contextmanager
def sending_keepalives(setup: Setup) -> Iterator[None]:
    """Send keepalives from a thread during the block, if this is rank 0 of a task that needs them.

    Leaving the block does not wait for a request that is in progress.
    """
    stopped = threading.Event()
    if setup.rank == 0 and "keepalive_s" in setup.plan:
        args = (setup.plan["keepalive_s"], setup.plan["idle_s"], stopped)
        with suppress(RuntimeError):  # The pod may have reached its limit of threads.
            threading.Thread(target=_send, args=args, daemon=True).start()
    try:
        yield
    finally:
        stopped.set()


def _send(interval_s: float, timeout_s: float, stopped: threading.Event) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # They must interrupt the main thread.
    daemon = DaemonLink(silence_s=max(interval_s, MIN_RESPONSE_S))
    failures_count = 0
    # When the next keepalive, the next notice and the outage's final notice are due. Infinity means no further notice.
    due_s = notice_due_s = last_notice_s = -math.inf
    while not stopped.wait(max(0, due_s - time.monotonic())):
        due_s = time.monotonic() + interval_s
        try:
            daemon.send_keepalive()
            failures_count = 0
        except Unavailable:
            failures_count += 1
        except FfdError:  # The daemon has answered, for example that the attempt has ended.
            failures_count = 0
        if failures_count == 1:
            last_notice_s = time.monotonic() + MAX_UNHEARD_MS / 1000
        if failures_count <= TOLERATED_FAILURES_COUNT and notice_due_s == math.inf:
            notice_due_s = -math.inf
        if failures_count > TOLERATED_FAILURES_COUNT and time.monotonic() >= notice_due_s and not stopped.is_set():
            notice("cannot reach the daemon; the task continues, and this time counts for no progress timeout")
            now_s = time.monotonic()
            is_last = now_s >= last_notice_s
            notice_due_s = math.inf if is_last else min(now_s + timeout_s / NOTICES_PER_TIMEOUT, last_notice_s)
