"""Describe the rows of the result cache, for listing them and for deciding which stored artifacts (blobs) to keep.

A result is stored with the `cache.ttl` of the task that produced it. After that time it no longer keeps its blobs. It
stays in the cache, because a task with a longer `ttl` can still use it, and a hit checks that the blobs exist.

A result from before storage format 6 never expires. Its project is known only from the URIs of its stored artifacts.
If it has none, it counts as a result of its team's top-level project, whose roles cover all projects of the team.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from ffd.core.cache.result_cache import artifact_paths, decode_result, decode_row
from ffd.core.spec import STORED_SCHEME
from ffd.core.workflow.outputs import stored_elements

MAX_ARTIFACT_BYTES = 1 << 44  # a `json` output can look like an artifact, and have any size


class CacheEntry(NamedTuple):
    key: str
    workflow: str  # the name of the workflow that produced the result
    task: str
    at_ms: int
    is_expired: bool
    blob_bytes: int  # the size of the stored artifacts that it keeps


def has_expired(row: bytes, now_ms: int) -> bool:
    return 0 < decode_row(row).expires_at_ms < now_ms


def kept_blobs(row: bytes) -> list[tuple[str, str, int]]:
    """Return the project, digest and size of each stored artifact that a result keeps in its own project."""
    stored = decode_row(row)
    outputs = decode_result(stored.result).outputs if STORED_SCHEME.encode() in row else {}
    return [blob for blob in _stored_artifacts(outputs) if stored.project in ("", blob[0])]


def _stored_artifacts(outputs: dict[str, Any]) -> Iterator[tuple[str, str, int]]:
    for value in outputs.values():
        if isinstance(value, dict) and (uri := str(value.get("uri"))).startswith(STORED_SCHEME):
            project, _, digest = uri.removeprefix(STORED_SCHEME).rpartition("/")
            if isinstance(size := value.get("size"), int) and 0 <= size < MAX_ARTIFACT_BYTES:
                yield project, digest, size
    for element in stored_elements(outputs):
        if 0 <= element.size < MAX_ARTIFACT_BYTES:
            yield element.project, element.digest, element.size


def entry_of(key: str, row: bytes, project: str, now_ms: int) -> CacheEntry | None:
    """Describe a row of the result cache, or return None if it does not belong to `project`."""
    stored = decode_row(row)
    if stored.project not in ("", project):
        return None
    result = decode_result(stored.result)
    sizes = [size for owner, _, size in _stored_artifacts(result.outputs) if owner == project]
    if not stored.project and not sizes:
        is_elsewhere = any(path.startswith(STORED_SCHEME) for path in artifact_paths(result.outputs))
        if is_elsewhere or stored.team != project:
            return None
    origin, is_expired = result.origin, has_expired(row, now_ms)
    name = origin.handle.rpartition(".")[0]
    return CacheEntry(key, name, origin.task, origin.ended_at_ms, is_expired, 0 if is_expired else sum(sizes))
