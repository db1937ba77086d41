"""Describe the part of a log that can no longer be read, for the CLI and the dashboard."""

from __future__ import annotations

EXPLANATIONS = {"missing": "are missing from the cold store", "expired": "have expired"}


def describe_loss(end: int, size: int, reason: str, log: str) -> str:
    """Return the notice for the `size` bytes before the offset `end`. `reason` is a `dropped_reason` other than ""."""
    return f"-- bytes {end - size} to {end} of {log} {EXPLANATIONS.get(reason, 'are unavailable')} --"
