"""Pass lists of checkpoint IDs from one attempt of a task with `checkpoint.each` to the next, in small files.

The files are in the directory of the hard links that protect the checkpoints from deletion (`links`):

    PRESENT   the checkpoints that were last seen on disk, and those that were rolled back (`rollbacks`)
    ORDER     the order in which to evict checkpoints if space runs short (`space`)
"""

from __future__ import annotations

import json
import os
from contextlib import suppress


class Note:
    """A JSON file with named lists of IDs. A missing or damaged file has no lists."""

    def __init__(self, path: str) -> None:
        self._path = path
        self.value: dict[str, list[str]] = {}
        with suppress(OSError, ValueError, TypeError), open(path) as file:
            self.value = dict(json.load(file))
        self._written = self.value

    def write(self, value: dict[str, list[str]]) -> None:
        """Replace the lists. If the file cannot be written, as on a full disk, the next call tries again."""
        self.value = value
        if value == self._written:
            return
        with suppress(OSError):
            with open(f"{self._path}.new", "w") as file:
                json.dump(value, file)
            os.replace(f"{self._path}.new", self._path)
            self._written = value
