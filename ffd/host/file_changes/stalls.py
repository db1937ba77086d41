"""Let the daemon notice a user's file that does not answer, as on a hung NFS mount, and avoid it afterwards.

`daemon.checks.reader` runs each check in a thread with a `Progress`. The check passes each path through `visit` before
it accesses the path, so the reader knows where a thread is stuck. Outside such a thread, `visit` only returns the path.
"""

import errno
import os
from collections.abc import Callable, Collection
from contextvars import ContextVar


class AbandonedError(Exception):
    """Nobody waits for this thread's result any more."""


class Progress:
    """How far one thread has got. It may not touch the `avoided` paths, or anything below them."""

    def __init__(self, avoided: Collection[str]) -> None:
        self.avoided = avoided
        self.skipped: set[str] = set()  # the avoided paths that it needed
        self.path = ""
        self.visits_count = 0
        self.is_abandoned = False

    def run[T](self, work: Callable[[], T]) -> T:
        _progress.set(self)
        return work()


_progress: ContextVar[Progress | None] = ContextVar("progress", default=None)


def visit(path: str) -> str:
    """Announce an access to `path`, and return it. Raise TimeoutError, an OSError, if it is known to stall."""
    if (progress := _progress.get()) is None:
        return path
    if progress.is_abandoned:
        raise AbandonedError
    for avoided in progress.avoided:
        if f"{os.path.normpath(path)}/".startswith(f"{avoided}/"):
            progress.skipped.add(avoided)
            raise TimeoutError(errno.ETIMEDOUT, "it does not answer", path)
    progress.path = path
    progress.visits_count += 1
    return path
