"""The daemon's response to a progress report."""

import msgspec


class ReportPace(msgspec.Struct, frozen=True):
    """When a process should report its progress again, and what it can leave out.

    Attributes:
        is_kept: Whether the daemon uses the process's points or its step. If not, a new metric should be sent at once.
        next_report_ms: The time until the next report.
        ignored: The reported metrics that a lower rank also reports. They stay ignored for the rest of the attempt.
        stop_reason: Why the attempt should stop, or "".
    """

    is_kept: bool
    next_report_ms: int
    ignored: tuple[str, ...] = ()
    stop_reason: str = ""
