"""Record the runtime's warning that a gang cannot use NVLink between its nodes.

The warning is one of the attempt's warnings, and stays with the item however the attempt ends, because it can explain
both a slow run and a failure.
"""

from ffd.core import events as ev
from ffd.core import reports
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Attempt
from ffd.core.text import NO_NVLINK


def nvlink_unavailable(context: StepContext, report: reports.NvlinkUnavailable) -> None:
    """Add the warning to the attempt once, through an `OutputsSet` event that has no outputs."""
    current = context.state.current(report.attempt)
    if current is None:
        return  # The attempt has already ended.
    _, _, _, attempt = current
    if not nvlink_warning(attempt):
        warnings = {NO_NVLINK: f"{NO_NVLINK}: {report.text}"}
        context.emit(ev.OutputsSet(report.attempt, {}, warnings))


def nvlink_warning(attempt: Attempt) -> dict[str, str]:
    """Return a dict with only the attempt's NVLink warning, or an empty dict if it has no such warning."""
    if attempt.warnings and NO_NVLINK in attempt.warnings:
        return {NO_NVLINK: attempt.warnings[NO_NVLINK]}
    return {}
