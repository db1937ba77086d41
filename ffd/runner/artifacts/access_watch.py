"""Observe with Linux's inotify whether a program reads files before it replaces them.

This works for any language and does not affect the program. It misses `stat` and the processes of other machines, and
it cannot tell the program from other processes of this machine.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import closing

from ffd.portable.inotify import IN_ACCESS, IN_CLOSE_WRITE, IN_MOVED_TO, IN_Q_OVERFLOW, READS, Inotify

DIRECTORIES_COUNT = 1_000


class AccessWatch:
    """Watches `files` from its creation until `finish`. Creating it raises OSError where that is not possible."""

    def __init__(self, files: Collection[str]) -> None:
        self._files = files
        directories = {os.path.dirname(file) for file in files}
        if len(directories) > DIRECTORIES_COUNT:
            raise OSError("too many directories to watch")
        self._inotify = Inotify(directories, READS | IN_CLOSE_WRITE | IN_MOVED_TO)

    def finish(self) -> bool:
        """Return whether the old content of a file was read, or a directory was listed before a file was replaced."""
        replaced = set()
        is_listed = False
        with closing(self._inotify) as inotify:
            for watch, kind, name in inotify.events():
                if kind & IN_Q_OVERFLOW:
                    return True
                path = f"{inotify.paths[watch]}/{name}"
                if not name and kind & IN_ACCESS:
                    is_listed = True
                elif path in self._files and path not in replaced:
                    if is_listed or kind & READS:
                        return True
                    replaced.add(path)
        return False
