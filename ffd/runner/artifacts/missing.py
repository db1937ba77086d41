"""Describe an artifact that a successful program did not write, so that its owner can find the right path."""

from __future__ import annotations

import os

LISTED_COUNT = 8
NAME_CHARS = 40


def missing_artifact_text(name: str, path: str) -> str:
    """Return the error for a missing artifact, with the entries of the nearest directory that exists."""
    return (
        f"artifact {name}: no regular file or directory exists at {path}; "
        f"make the task write to $FFD_ARTIFACT_{name}, or correct the artifact's `path`; {nearest_entries(path)}"
    )


def nearest_entries(path: str) -> str:
    """Say what the nearest existing directory above `path` contains, such as "/data has a.bin, b.bin"."""
    directory = os.path.dirname(os.path.abspath(path))
    while not os.path.isdir(directory):
        directory = os.path.dirname(directory)
    try:
        entries = sorted(entry for entry in os.listdir(directory) if not entry.startswith("."))
    except OSError:
        return f"{directory} cannot be listed"
    listed = ", ".join(repr(entry[:NAME_CHARS])[1:-1] for entry in entries[:LISTED_COUNT])
    if len(entries) > LISTED_COUNT:
        listed += f" and {len(entries) - LISTED_COUNT} more"
    return f"{directory} has {listed or 'no files'}"
