"""Recognize the `files` that version 0.1.0 may have written, which kept no record of them.

Such a file dates from the period in which that version used the state directory. The period begins when the runtime's
link to the SDK was created. It ends when a later version first wrote a record or a copy of the SDK, or else when this
version first starts. A directory that a later version created has no such period to speak of.
"""

from __future__ import annotations

import contextlib
import glob
import os
import stat
import time

from ffd._host.atomic_file import replace_file

PERIOD_FILE = "unrecorded-period"  # the start and end, in nanoseconds


def note_unrecorded_period(root: str) -> None:
    """Save the period, unless it is known. Call this before the link to the SDK is created or repaired."""
    path, link = f"{root}/{PERIOD_FILE}", f"{root}/sdk/ffd"
    if os.path.exists(path):
        return
    with contextlib.suppress(OSError):
        later = [each for pattern in ("written/*", "sdk-*") for each in glob.glob(f"{glob.escape(root)}/{pattern}")]
        end_ns = min((os.lstat(each).st_mtime_ns for each in later), default=time.time_ns())
        start_ns = os.lstat(link).st_mtime_ns if os.path.islink(link) else end_ns
        replace_file(path, f"{start_ns} {end_ns}\n".encode(), durable=False)


def predates_records(root: str, path: str) -> bool:
    """Return whether `path` is a regular file that was last written in the period."""
    try:
        status = os.lstat(path)
        with open(f"{root}/{PERIOD_FILE}", "rb") as file:
            start_ns, end_ns = map(int, file.read().split())
    except (OSError, ValueError):
        return False
    return stat.S_ISREG(status.st_mode) and start_ns <= status.st_mtime_ns < end_ns
