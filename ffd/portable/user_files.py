"""Find the bounds of a user's project, and read the files that users name.

A read has a limit, because a path may name a checkpoint by mistake, or a stream without an end.
"""

from __future__ import annotations

import os
from typing import IO

from ffd.errors import Refusal

SOURCE_BYTES = 32 << 20  # of a workflow, its parameters or a simulation. Must match `DocumentLimits.source_bytes`.
CONFIG_BYTES = 4 << 20  # of a TOML file with settings
MARKERS = {  # a directory that contains one of these names is left out
    "pyvenv.cfg": "a virtual environment",
    "conda-meta": "a conda environment",
    "ffd.db": "a daemon's state directory",
}


def read_limited(path: str | os.PathLike[str], limit_bytes: int = SOURCE_BYTES) -> bytes:
    """Return a file's content. Raise `Refusal` if it is larger than `limit_bytes`, and OSError if it is unreadable."""
    with open(path, "rb") as file:
        return read_stream(file, os.fspath(path), limit_bytes)


def read_stream(stream: IO[bytes], name: str, limit_bytes: int = SOURCE_BYTES) -> bytes:
    """Read a stream to its end. Raise `Refusal` as soon as it has more than `limit_bytes`."""
    data = stream.read(limit_bytes + 1)
    if len(data) > limit_bytes:
        message = f"{name}: the file is larger than the limit of {limit_bytes >> 20} MiB"
        raise Refusal(message, code="limit", hint="check that this is the right file; see `ffd docs limits`")
    return data


def has_content(path: str | os.PathLike[str], content: bytes) -> bool:
    """Return whether a file consists of `content`. Raise OSError if it cannot be read."""
    with open(path, "rb") as file:
        return file.read(len(content) + 1) == content


def home_directory() -> str:
    return os.path.realpath(os.path.expanduser("~"))


def repository_of(directory: str) -> str:
    """Return the root of the git repository that contains the absolute path `directory`, or ""."""
    while not os.path.lexists(os.path.join(directory, ".git")):
        if directory == os.path.dirname(directory):
            return ""
        directory = os.path.dirname(directory)
    return directory
