"""List the deleted or modified artifacts of cached results, for programs that call `Engine.lost_artifacts`.

The daemon itself verifies artifacts at each cache hit instead (see `artifact_checks`). This module reads only
timestamps. The I/O is blocking, so call it from a thread.
"""

import os
import stat
from collections.abc import Collection, Iterable

from ffd.core.cache.result_cache import WILDCARD_PATH, with_artifacts

MAX_STALE_PATHS = 1_000  # maximum number of stale paths recorded per workflow


def lost_artifacts(rows: Iterable[bytes], tasks: Collection[str]) -> dict[str, str]:
    """Find the output files (artifacts) that were deleted or modified after these tasks' results were cached.

    `rows` holds the encoded entries of the result cache.

    Returns a dict that maps each such path to its change time in milliseconds, or to "" if the path was deleted.

    If more than `MAX_STALE_PATHS` paths are affected, the dict has only the key `WILDCARD_PATH`. Its value is a cutoff
    time, and the artifacts of all results cached before that time are treated as modified.
    """
    change_times: dict[str, str] = {}
    stale: dict[str, str] = {}
    newest_ms = 0
    for result, artifacts in with_artifacts(rows, tasks):
        for path in artifacts:
            if path not in change_times:
                change_times[path] = _change_time(path)
            if not change_times[path] or int(change_times[path]) > result.origin.ended_at_ms:
                stale[path] = change_times[path]
                newest_ms = max(newest_ms, result.origin.ended_at_ms)
    return stale if len(stale) <= MAX_STALE_PATHS else {WILDCARD_PATH: str(newest_ms + 1)}


def _change_time(path: str) -> str:
    """Return the path's ctime in milliseconds as a string, or "" if the path is missing or inaccessible.

    For a directory, return the latest ctime in its tree. Unlike the mtime, the ctime cannot be backdated.
    """
    try:
        status = os.stat(path)
        changed_ns = status.st_ctime_ns
        if stat.S_ISDIR(status.st_mode):
            names = (
                os.path.join(directory, name)
                for directory, _, files in os.walk(path, onerror=_raise)
                for name in ("", *files)
            )
            changed_ns = max(os.stat(name).st_ctime_ns for name in names)
    except OSError, ValueError:  # ValueError: a value that only resembles an artifact path contains a NUL byte
        return ""
    return str(changed_ns // 1_000_000)


def _raise(error: OSError) -> None:
    raise error
