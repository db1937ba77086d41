"""Report a pod's measured use from the task wrapper. A pod with a sidecar reports it with its log instead."""

from __future__ import annotations

import signal
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

from ffd._runner.daemon_link import DaemonLink
from ffd.errors import FfdError

DELAY_S = 1.0  # A shorter program pays for nothing but a thread.
RETRY_S = 60.0


@contextmanager
def reporting_use(env: Mapping[str, str], is_wanted: bool) -> Iterator[None]:
    """Sample and report in the background. The exit does not wait for a report that is in flight."""
    stopped = threading.Event()
    if is_wanted:
        with suppress(RuntimeError):  # The pod may have reached its limit of threads.
            threading.Thread(target=_report, args=(env, stopped), daemon=True).start()
    try:
        yield
    finally:
        stopped.set()


def _report(env: Mapping[str, str], stopped: threading.Event) -> None:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # They must interrupt the main thread.
    if stopped.wait(DELAY_S):
        return
    from ffd._runner.sampling import container, merging

    daemon, due_s = DaemonLink(), 0.0
    unsent: deque[dict[str, Any]] = deque(maxlen=merging.KEPT_COUNT)
    for sample in container.samples(env, stopped):
        unsent.append(sample)
        if time.monotonic() >= due_s:
            try:
                wait_s = daemon._report_use(merging.merge(list(unsent)))
            except FfdError:
                wait_s = RETRY_S
            unsent.clear()  # The daemon may have received them even if the call failed.
            due_s = time.monotonic() + wait_s
