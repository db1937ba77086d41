"""Keep a pod without a volume alive while the blob store refuses its artifacts, which would be lost with the pod.

The wait gives the operator time to raise a quota or repair the store, and the user time to copy the files out. It lasts
as long as the program ran, so it occupies the GPUs for no longer than repeating the program would.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence

from ffd._runner.setup import Setup
from ffd.errors import Refusal
from ffd.sdk._http.blocking_retries import NEEDS_REPAIR
from ffd.sdk.lines import notice

MAX_WAIT_S = 24 * 3600.0
POLL_S = 15.0
MARGIN_S = 60.0  # the wait ends this long before `timeout.run`, whose failure could be retried


class SpaceWait:
    """The wait of one replica, whose program started at the monotonic time `started_s` and has just ended."""

    def __init__(self, setup: Setup, paths: Sequence[str], started_s: float) -> None:
        self._setup, self._paths = setup, paths
        self._wait_s = min(time.monotonic() - started_s, MAX_WAIT_S)
        self._latest_s = started_s + (setup.plan.get("run_s") or float("inf")) - MARGIN_S
        self._until_s: float | None = None
        self._lock = threading.Lock()

    def pause(self, refusal: Refusal) -> bool:
        """Wait a little if a refusal may pass, and return whether to try again. Several threads may call this."""
        if refusal.field != "blobs.project_bytes" and refusal.code not in NEEDS_REPAIR:
            return False
        with self._lock:
            if self._until_s is None:
                self._until_s = min(time.monotonic() + self._wait_s, self._latest_s)
                self._announce(refusal, self._until_s - time.monotonic())
        remaining_s = self._until_s - time.monotonic()
        time.sleep(max(0.0, min(remaining_s, POLL_S)))
        return remaining_s > 0

    def _announce(self, refusal: Refusal, wait_s: float) -> None:
        if wait_s > 0:
            self._setup.daemon.blobs._retries.repair_s = 0.0  # This wait now decides how long to try.
            notice(
                f"the blob store refuses the artifacts: {refusal.message}; this pod has no volume to keep them on, "
                f"so it tries again for {wait_s:,.0f} s; ask the operator to fix this, or copy "
                f"{', '.join(self._paths)} out of the pod with `ffd exec`"
            )
