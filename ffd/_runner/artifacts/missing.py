"""Describe an artifact that a successful program did not write, so that its owner can find the right path."""

from __future__ import annotations

import os
from contextlib import suppress

LISTED_COUNT = 8
NAME_CHARS = 40


def missing_artifact_text(name: str, path: str) -> str:
    """Return the error for a missing artifact, with the entries of the nearest directory that exists."""
    text = (
        f"artifact {name}: no regular file or directory exists at {path}; "
        f"make the task write to $FFD_ARTIFACT_{name}, or correct the artifact's `path`"
    )
    directory = os.path.dirname(os.path.abspath(path))
    while not os.path.isdir(directory):
        directory = os.path.dirname(directory)
    with suppress(OSError):
        entries = sorted(entry for entry in os.listdir(directory) if not entry.startswith("."))
        listed = ", ".join(repr(entry[:NAME_CHARS])[1:-1] for entry in entries[:LISTED_COUNT])
        if len(entries) > LISTED_COUNT:
            listed += f" and {len(entries) - LISTED_COUNT} more"
        text += f"; {directory} has {listed or 'no files'}"
    return text
