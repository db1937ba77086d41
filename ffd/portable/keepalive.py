"""The timing of keepalives, which the task wrapper, the SDK and the daemon share.

A task with a progress timeout sends them, so that the daemon can tell a hung program from one that cannot reach it. See
`ffd.runner.keepalive`.
"""

PHASE = "keepalive"
PER_TIMEOUT_COUNT = 10
MIN_INTERVAL_MS = 250
MAX_INTERVAL_MS = 30_000
# The longest that a task's lost connection postpones its progress timeout, if the daemon still hears other nodes
MAX_UNHEARD_MS = 30 * 60_000
WAITING_NOTICE = "the daemon has not answered yet; this time counts for no progress timeout"  # daemons search for it


def keepalive_interval_ms(timeout_ms: int) -> int:
    """Return the time between the messages with which the task wrapper shows that it can reach the daemon.

    `timeout_ms` is the shortest of the task's timeouts for a lack of progress.
    """
    return min(max(timeout_ms // PER_TIMEOUT_COUNT, MIN_INTERVAL_MS), MAX_INTERVAL_MS)


def keepalive_env(timeout_ms: int) -> dict[str, str]:
    """Return the variable that tells the SDK how often to print `WAITING_NOTICE`, if the task has such a timeout."""
    return {"FFD_KEEPALIVE_MS": str(keepalive_interval_ms(timeout_ms))} if timeout_ms else {}
