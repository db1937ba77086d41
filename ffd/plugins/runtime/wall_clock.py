"""The clock with which the runtimes timestamp their reports and logs."""

import time


def now_ms() -> int:
    return time.time_ns() // 1_000_000
