"""Compare an artifact that is not stored with the checksum that was recorded when its task ended.

The daemon does this before it serves a file, and `ffd artifact get` while it downloads.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Mapping
from typing import Any

from ffd.errors import Refusal


def is_unchanged(recorded: Mapping[str, Any], checksums: Mapping[str, str], size: int) -> bool:
    """Return whether files match the artifact's value `recorded`. Without a recorded checksum, compare the size.

    `checksums` has the SHA-256 of each file by its relative path, which is "" if the artifact is a single file.
    """
    if "sha256" not in recorded:
        return bool(recorded.get("size", size) == size)
    if "" in checksums:
        return bool(recorded["sha256"] == checksums[""])
    return recorded["sha256"] in _directory_checksums(checksums)


def changed_error(uri: str, name: str) -> Refusal:
    return Refusal(
        f"{uri} has changed since it was registered as artifact {name}",
        code="conflict",
        hint="run the task that produced it again; `store: true` protects an artifact from changes",
    )


def _directory_checksums(checksums: Mapping[str, str]) -> set[str]:
    """Return the possible results of `find -L . -type f -exec sha256sum {} + | LC_ALL=C sort | sha256sum`.

    Implementations of sha256sum differ in which characters of a file name they escape.
    """
    results = set()
    for escaped in ("", "\\\n", "\\\n\r"):
        table, lines = {ord(char): repr(char)[1:-1] for char in escaped}, []
        for path, checksum in checksums.items():
            name = path.translate(table)
            lines += os.fsencode(("" if name == path else "\\") + f"{checksum}  ./{name}").split(b"\n")
        results.add(hashlib.sha256(b"".join(line + b"\n" for line in sorted(lines))).hexdigest())
    return results
