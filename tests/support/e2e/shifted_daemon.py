"""Run `ffd` with a daemon whose clock a test moves. This script also works with the sources of release 0.4.0.

The link `day` in the working directory points to the number of days that have passed. Periodic jobs repeat almost at
once, and the files `swept-DAY` and `collected-DAY` appear when the cleanup has run on that day.
"""

import os
import runpy
from pathlib import Path

from ffd.daemon.blob_collector import BlobCollector
from ffd.daemon.clock import SystemClock
from ffd.daemon.jobs.retention import Retention

DAY_MS = 86_400_000
LONG_SLEEP_MS = 10_000
SHORTENED_SLEEP_MS = 40


def today():
    return int(os.readlink("day"))


def with_marker(job, name):
    async def run(self):
        day = today()
        result = await job(self)
        Path(f"{name}-{day}").touch()
        return result

    return run


def main():
    wall_ms = SystemClock.wall_ms
    sleep_ms = SystemClock.sleep_ms

    async def sleep_briefly(self, duration_ms):
        if duration_ms >= LONG_SLEEP_MS:
            duration_ms = SHORTENED_SLEEP_MS
        await sleep_ms(self, duration_ms)

    SystemClock.wall_ms = lambda self: wall_ms(self) + today() * DAY_MS
    SystemClock.sleep_ms = sleep_briefly
    Retention.sweep = with_marker(Retention.sweep, "swept")
    BlobCollector._collect_if_due = with_marker(BlobCollector._collect_if_due, "collected")
    runpy.run_module("ffd", run_name="__main__")


if __name__ == "__main__":
    main()
