"""Delete the copies of a task's definition that an exited replica no longer needs."""

from __future__ import annotations

import os

SUFFIXES = (".script", ".with.json")
KEPT_BYTES = 4096  # Deleting a smaller file frees little, and slows down later file creation on some file systems.


def remove_large_inputs(prefix: str) -> None:
    """Delete a replica's script and function arguments if they are large. Each item of a fan-out has its own copy."""
    for suffix in SUFFIXES:
        try:
            if os.stat(prefix + suffix).st_size > KEPT_BYTES:
                os.unlink(prefix + suffix)
        except OSError:
            pass
