"""Measure the disk space of directory trees, as `du` does, within a time limit."""

import os
import stat
from collections.abc import Callable

BLOCK_BYTES = 512  # the unit of `st_blocks`


class TreeSize:
    """A running total of allocated space. Symbolic links are not followed, and hard links count once.

    Attributes:
        size_bytes: The total so far.
        is_partial: Whether something was unreadable, or was not reached by `deadline_s` on the clock `now_s`.
    """

    def __init__(self, deadline_s: float, now_s: Callable[[], float]) -> None:
        self.size_bytes = 0
        self.is_partial = False
        self._deadline_s = deadline_s
        self._now_s = now_s
        self._hard_links: set[tuple[int, int]] = set()
        self._unread_directories: list[str] = []

    def add_tree(self, root: str) -> None:
        """Add `root` and everything below it. This blocks, so call it from a thread."""
        self._add_entry(root)
        while self._unread_directories and self._has_time():
            try:
                self._add_contents(self._unread_directories.pop())
            except OSError as error:
                self._note_error(error)

    def _add_contents(self, directory: str) -> None:
        with os.scandir(directory) as entries:
            for entry in entries:
                if not self._has_time():
                    return
                self._add_entry(entry.path)

    def _add_entry(self, path: str) -> None:
        try:
            status = os.lstat(path)
        except OSError as error:
            self._note_error(error)
            return
        if stat.S_ISDIR(status.st_mode):
            self._unread_directories.append(path)
        elif status.st_nlink > 1:
            identity = (status.st_dev, status.st_ino)
            if identity in self._hard_links:
                return
            self._hard_links.add(identity)
        self.size_bytes += status.st_blocks * BLOCK_BYTES

    def _has_time(self) -> bool:
        if self._now_s() < self._deadline_s:
            return True
        self.is_partial = True
        return False

    def _note_error(self, error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):  # a running task may delete files at any time
            self.is_partial = True
