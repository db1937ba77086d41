"""Describe the part of a log that can no longer be read, for the CLI and the dashboard."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ffd.core.pages import ItemPage, TaskPage

# See `plugins._runtime.lost_output`.
UNWRITTEN = re.compile(r"\b(?:\d+ bytes of output were|output was) lost because /.+? could not be written")
EXPLANATIONS = {"missing": "are missing from the cold store", "expired": "have expired"}
OF_WHOLE_LOG = {"missing": "is missing", "expired": "has expired", "waiting": "is waiting"}


def describe_loss(end: int, size: int, reason: str, log: str, detail: str = "") -> str:
    """Return the notice for the `size` bytes before the offset `end`, or for the whole log if `size` is 0.

    `reason` is a `dropped_reason` other than "", and `detail` is the `dropped_detail`.
    """
    if detail or not size:
        return f"-- {log} {OF_WHOLE_LOG.get(reason, 'is unavailable')}{detail and f': {detail}'} --"
    return f"-- bytes {end - size} to {end} of {log} {EXPLANATIONS.get(reason, 'are unavailable')} --"


def unwritten_output(page: TaskPage | ItemPage) -> list[str]:
    """Return the runtime's reports of output that never reached a log, as on a full disk."""
    if page.reused_from:
        return []
    reports = UNWRITTEN.findall(page.warning)
    if page.cause is not None:
        reports += UNWRITTEN.findall(page.cause.tail)
    return reports
