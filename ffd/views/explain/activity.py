"""Describe when a running attempt last wrote to its log or reported progress, for `ffd why` and `ffd describe`.

The daemon keeps the time of a report only in memory. Activity `is_partial` if the attempt is older than that memory.
"""

from ffd.core.pages import ActivityPage
from ffd.core.text import short_duration
from ffd.views.explain.sentences import shell_ref

SILENT_MS = 5 * 60_000  # an attempt without output or progress for this long may be stuck


def last_log_text(activity: ActivityPage, now_ms: int) -> str:
    return f"{short_duration(now_ms - activity.logged_at_ms)} ago" if activity.logged_at_ms else "none"


def last_progress_text(activity: ActivityPage, now_ms: int) -> str:
    if activity.progress_at_ms:
        return f"{short_duration(now_ms - activity.progress_at_ms)} ago"
    return "none since the daemon started" if activity.is_partial else "none"


def silence_ms(activity: ActivityPage, now_ms: int) -> int:
    return now_ms - max(activity.logged_at_ms, activity.progress_at_ms, activity.observed_since_at_ms)


def silence_text(activity: ActivityPage, now_ms: int) -> str:
    """Return e.g. `silent for 12m05s` if the attempt has been silent for long, or else ""."""
    silent_ms = silence_ms(activity, now_ms)
    at_least = "at least " if activity.is_partial and not activity.progress_at_ms else ""
    return f"silent for {at_least}{short_duration(silent_ms)}" if silent_ms >= SILENT_MS else ""


def stack_action(ref: str) -> str:
    return f"see where it is: ffd stack {shell_ref(ref)}"
