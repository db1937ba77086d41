"""Which artifacts of known results are gone, or were changed since: such a result is none (`cache`).

Looked up when a workflow is submitted, and again for a retry; blocking, so in a thread. No file is read: when it was
changed last is known at once, however large it is. Never here: what a result is worth (`core.handlers.cache_lookup`).
"""

from __future__ import annotations

import os
import stat
from collections.abc import Collection, Iterable

from ffd.core.cache.result_cache import EACH_PATH, with_artifacts

MOST_COUNT = 1_000  # that a workflow remembers; of more of them, only how new the newest result is that has lost one


def lost_artifacts(rows: Iterable[bytes], tasks: Collection[str]) -> dict[str, str]:
    """Of results of these tasks, by path: when it was changed last, in milliseconds; "" = it is gone."""
    changed: dict[str, str] = {}
    lost: dict[str, str] = {}
    newest_ms = 0
    for result, artifacts in with_artifacts(rows, tasks):
        for path in artifacts:
            if path not in changed:
                changed[path] = _changed(path)
            if not changed[path] or int(changed[path]) > result.origin.ended_at_ms:
                lost[path] = changed[path]
                newest_ms = max(newest_ms, result.origin.ended_at_ms)
    return lost if len(lost) <= MOST_COUNT else {EACH_PATH: str(newest_ms + 1)}


def _changed(path: str) -> str:
    """That time cannot be set back, unlike that of the last writing. Of a directory it is that of all in it."""
    try:
        found = os.stat(path)
        changed_ns = found.st_ctime_ns
        if stat.S_ISDIR(found.st_mode):
            names = (
                os.path.join(place, name) for place, _, files in os.walk(path, onerror=_raise) for name in ("", *files)
            )
            changed_ns = max(os.stat(name).st_ctime_ns for name in names)
    except (OSError, ValueError):  # ValueError: a NUL, in what only looks like an artifact
        return ""
    return str(changed_ns // 1_000_000)


def _raise(error: OSError) -> None:
    raise error
