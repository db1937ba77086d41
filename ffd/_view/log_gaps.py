"""Describe the part of a log that can no longer be read, for the CLI and the dashboard."""

from __future__ import annotations

EXPLANATIONS = {"missing": "are missing from the cold store", "expired": "have expired"}
OF_WHOLE_LOG = {"missing": "is missing", "expired": "has expired"}


def describe_loss(end: int, size: int, reason: str, log: str, detail: str = "") -> str:
    """Return the notice for the `size` bytes before the offset `end`, or for the whole log if `size` is 0.

    `reason` is a `dropped_reason` other than "", and `detail` is the `dropped_detail`.
    """
    if detail or not size:
        return f"-- {log} {OF_WHOLE_LOG.get(reason, 'is unavailable')}{detail and f': {detail}'} --"
    return f"-- bytes {end - size} to {end} of {log} {EXPLANATIONS.get(reason, 'are unavailable')} --"
