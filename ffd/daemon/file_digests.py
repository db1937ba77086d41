"""What the files hold that `cache.files` names: a digest for each file, and for each directory with all in it.

Looked up when a workflow is submitted, and again for a retry; blocking, so in a thread. Never here: what a digest means
(`core.cache.cache_key`).
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from hashlib import sha256

from ffd.errors import Refusal
from ffd.settings import Limits

PIECE_BYTES = 1 << 20
LEFT_OUT = "__pycache__"  # in directories, beside all whose names begin with a dot


def digests_of(folder: str, paths: Iterable[str], limits: Limits) -> dict[str, str]:
    """By path, as given. Refusal: there is no such file, it cannot be read, or all are too many or too large."""
    reader = _Reader(limits)
    return {path: reader.digest(folder, path) for path in paths}


class _Reader:
    """Counts what it reads."""

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._count = 0
        self._bytes = 0

    def digest(self, folder: str, path: str) -> str:
        found = os.path.join(folder, path)
        whole = sha256()
        try:
            if not os.path.isdir(found):
                return self._file(found)
            for name in _names(found):
                whole.update(f"{name}\0{self._file(os.path.join(found, name))}\n".encode(errors="surrogateescape"))
        except OSError as error:
            message = f"`cache.files` names {path}, which cannot be read in {folder}: {error.strerror}"
            hint = "paths are those of the directory from which you submit"
            raise Refusal(message, field="cache.files", hint=hint) from None
        return whole.hexdigest()

    def _file(self, path: str) -> str:
        self._count += 1
        if self._count > self._limits.cache_files_count:
            raise _too_much("cache_files_count", f"more than {self._limits.cache_files_count:,} files")
        found = sha256()
        if not stat.S_ISREG(os.stat(path).st_mode):
            return ""  # a pipe, a socket: it holds nothing
        with open(path, "rb", buffering=0) as file:
            while piece := file.read(PIECE_BYTES):
                self._bytes += len(piece)
                if self._bytes > self._limits.cache_files_bytes:
                    raise _too_much("cache_files_bytes", f"more than {self._limits.cache_files_bytes:,} bytes")
                found.update(piece)
        return found.hexdigest()


def _names(folder: str) -> Iterator[str]:
    """All files below it, in a fixed order. What links to other directories lead to is not looked at."""
    for place, folders, files in os.walk(folder, onerror=_raise):
        folders[:] = sorted(name for name in folders if name != LEFT_OUT and not name.startswith("."))
        inside = os.path.relpath(place, folder)
        yield from (os.path.normpath(os.path.join(inside, name)) for name in sorted(files) if not name.startswith("."))


def _raise(error: OSError) -> None:
    raise error


def _too_much(limit: str, what: str) -> Refusal:
    hint = "name fewer, such as the directory of your programs without that of the data"
    return Refusal(f"`cache.files` names {what} (limits.{limit})", code="limit", field=f"limits.{limit}", hint=hint)
