"""Hash the files and directories listed in `cache.files`, for use in cache keys (`core.cache.cache_key`).

The digests are computed at submission and again for a retry. The I/O is blocking, so call this module from a thread.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from hashlib import sha256

from ffd.errors import Refusal
from ffd.settings import Limits

CHUNK_BYTES = 1 << 20
IGNORED_DIRECTORY = "__pycache__"  # skipped when hashing a directory, as are names that start with a dot


def digests_of(folder: str, paths: Iterable[str], limits: Limits) -> dict[str, str]:
    """Return the SHA-256 digest of each path, keyed by the path as given. Paths are relative to `folder`.

    Raises Refusal if a file is missing or unreadable, or if the files exceed the limit on their number or total size.
    """
    reader = _Hasher(limits)
    return {path: reader.digest(folder, path) for path in paths}


class _Hasher:
    """A file hasher that enforces the limits on the total number of files and bytes read."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._count = 0
        self._bytes = 0

    def digest(self, directory: str, path: str) -> str:
        full_path = os.path.join(directory, path)
        hasher = sha256()
        try:
            if not os.path.isdir(full_path):
                return self._hash_file(full_path)
            for name in _walk_files(full_path):
                hasher.update(
                    f"{name}\0{self._hash_file(os.path.join(full_path, name))}\n".encode(errors="surrogateescape")
                )
        except OSError as error:
            message = f"cannot read the `cache.files` entry {path} in {directory}: {error.strerror}"
            hint = "paths are relative to the directory from which you submit the workflow"
            raise Refusal(message, field="cache.files", hint=hint) from None
        return hasher.hexdigest()

    def _hash_file(self, path: str) -> str:
        self._count += 1
        if self._count > self._limits.cache_files_count:
            raise _limit_error("cache_files_count", f"more than {self._limits.cache_files_count:,} files")
        hasher = sha256()
        if not stat.S_ISREG(os.stat(path).st_mode):
            return ""  # special files, such as pipes and sockets, have no content to hash
        with open(path, "rb", buffering=0) as file:
            while chunk := file.read(CHUNK_BYTES):
                self._bytes += len(chunk)
                if self._bytes > self._limits.cache_files_bytes:
                    raise _limit_error("cache_files_bytes", f"more than {self._limits.cache_files_bytes:,} bytes")
                hasher.update(chunk)
        return hasher.hexdigest()


def _walk_files(directory: str) -> Iterator[str]:
    """Yield the relative paths of the files under `directory` in a fixed order, skipping directory symlinks."""
    for parent, subdirectories, files in os.walk(directory, onerror=_raise):
        subdirectories[:] = sorted(
            name for name in subdirectories if name != IGNORED_DIRECTORY and not name.startswith(".")
        )
        relative = os.path.relpath(parent, directory)
        yield from (
            os.path.normpath(os.path.join(relative, name)) for name in sorted(files) if not name.startswith(".")
        )


def _raise(error: OSError) -> None:
    raise error


def _limit_error(limit: str, amount: str) -> Refusal:
    hint = "list fewer files, for example only your source code and not your data"
    return Refusal(
        f"`cache.files` includes {amount} (limits.{limit})", code="limit", field=f"limits.{limit}", hint=hint
    )
