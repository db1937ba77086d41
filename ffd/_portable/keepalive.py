"""What the task wrapper and the daemon agree on about keepalives."""

PHASE = "keepalive"
PER_TIMEOUT_COUNT = 10
MIN_INTERVAL_MS = 250
MAX_INTERVAL_MS = 30_000


def keepalive_interval_ms(timeout_ms: int) -> int:
    """Return the time between the messages with which the task wrapper shows that it can reach the daemon.

    `timeout_ms` is the shortest of the task's timeouts for a lack of progress.
    """
    return min(max(timeout_ms // PER_TIMEOUT_COUNT, MIN_INTERVAL_MS), MAX_INTERVAL_MS)
