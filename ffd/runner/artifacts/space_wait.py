"""Keep a replica alive while the blob store refuses its artifacts, and say how to rescue them.

The wait gives the operator time to free space or repair the store, and the user time to copy the files out. A replica
waits only once, for all of its artifacts together:

    The files                         It waits for                   For how long
    would be lost with the pod        space, quota or a repair       as long as the program ran, or FFD_SDK_DEADLINE_S
    can be kept, or are of a failure  space                          FFD_SDK_DEADLINE_S

A long wait therefore occupies the GPUs for no longer than repeating the program would.
"""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Sequence

from ffd.errors import Refusal
from ffd.portable.checkpoint_dir import is_inside
from ffd.portable.notices import notice
from ffd.runner.artifacts.room import copy_source
from ffd.runner.setup import Setup
from ffd.sdk.http.blocking_retries import NEEDS_REPAIR

MAX_WAIT_S = 24 * 3600.0
POLL_S = 15.0
MARGIN_S = 60.0  # the wait ends this long before `timeout.run`, whose failure could be retried
PART_CHARS = 400


def wait_after_success(setup: Setup, paths: Sequence[str], started_s: float) -> None:
    """Make later uploads wait, instead of failing at once, if the blob store refuses them.

    Call this after the program has succeeded. `paths` are the paths of its artifacts, and `started_s` is the monotonic
    time at which it started.
    """
    volumes = setup.plan["shared"]
    latest_s = started_s + (setup.plan.get("run_s") or math.inf) - MARGIN_S
    ran_s = None
    if volumes is not None and not any(os.access(volume, os.W_OK) for volume in volumes):
        ran_s = min(time.monotonic() - started_s, MAX_WAIT_S)
    SpaceWait(setup, paths, latest_s, ran_s).install()


class SpaceWait:
    """One replica's wait for the blob store to accept the artifacts at `paths`.

    Args:
        latest_s: The monotonic time at which the wait ends in any case.
        ran_s: The program's run time, which allows an equally long wait. Pass it only if the program has succeeded
            and its files would be lost with the pod.
    """

    def __init__(self, setup: Setup, paths: Sequence[str], latest_s: float, ran_s: float | None = None) -> None:
        self._setup = setup
        self._paths = paths
        self._is_only_copy = ran_s is not None
        self._wait_s = max(ran_s or 0.0, setup.daemon.blobs.retries.repair_s)
        self._latest_s = latest_s
        self._until_s: float | None = None
        self._lock = threading.Lock()

    def install(self) -> None:
        client = self._setup.daemon.blobs
        client.pause_after = self._pause
        client.retries_when_full = False

    def _pause(self, refusal: Refusal) -> bool:
        """Wait a little if a refusal may pass, and return whether to try again. Several threads may call this."""
        may_pass = refusal.field == "blobs.project_bytes" or refusal.code in NEEDS_REPAIR
        if refusal.code != "storage_full" and not (may_pass and self._is_only_copy):
            return False
        with self._lock:
            if self._until_s is None:
                self._until_s = min(time.monotonic() + self._wait_s, self._latest_s)
                self._announce(refusal, self._until_s - time.monotonic())
        left_s = self._until_s - time.monotonic()
        if left_s <= 0:
            return False
        parts = {"reason": refusal.message[:PART_CHARS], "path": self._copy_path(), "left_s": str(math.ceil(left_s))}
        self._setup.daemon.phase("refused", parts)
        time.sleep(min(left_s, POLL_S))
        return True

    def _announce(self, refusal: Refusal, wait_s: float) -> None:
        if wait_s <= 0:
            return
        waits = "trying again"
        if self._is_only_copy:
            self._setup.daemon.blobs.retries.repair_s = 0.0  # This wait now decides how long to try.
            waits = "this pod has no volume to keep them on, so it tries again"
        advice = f"copy {', '.join(self._paths)} with `ffd exec`"
        if path := self._copy_path():
            advice = f"copy the files with: ffd cp {copy_source(self._setup, path)} DEST"
        if self._setup.plan["ranks"] > 1:
            advice += " (and with --rank N for the other replicas)"
        notice(
            f"the blob store refuses the artifacts: {refusal.message}; {waits} for {wait_s:,.0f} s; "
            f"ask the operator to fix this, or {advice}"
        )

    def _copy_path(self) -> str:
        """Return one path for `ffd cp` that contains all artifacts, or "" if that command cannot reach them."""
        common = os.path.commonpath(self._paths)
        try:
            is_reachable = is_inside(common, self._setup.directory or os.getcwd())
            path = os.path.relpath(common)
        except OSError:  # The program has deleted the working directory.
            return ""
        if is_reachable and len(path) <= PART_CHARS and path.isprintable():
            return path
        return ""
