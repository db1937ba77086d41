"""Replace a file in one step, so that a reader sees either its old or its new content.

The SDK and the process supervisor cannot import this module, because they run without the rest of ffd.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO


def replace_file(
    path: str | os.PathLike[str], content: bytes, *, durable: bool, mode: int = 0o666, offset: int = 0
) -> None:
    """Write `content` to a temporary file, and rename that to `path`.

    Args:
        durable: Whether the new content must survive a power failure. If not, such a failure may empty the file.
        mode: The file's permissions, before the umask is applied.
        offset: The size of a hole before `content`.
    """
    with replacing(path, durable=durable, mode=mode) as file:
        if offset:
            file.seek(offset)
        file.write(content)


@contextmanager
def replacing(path: str | os.PathLike[str], *, durable: bool, mode: int) -> Iterator[BinaryIO]:
    """Yield a temporary file, which becomes `path` if the block succeeds."""
    directory = os.path.dirname(path) or "."
    temporary = f"{directory}/.{os.urandom(8).hex()}.new"  # several threads or machines may write at once
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with open(descriptor, "wb") as file:
            yield file
            if durable:
                file.flush()
                os.fsync(descriptor)
        os.replace(temporary, path)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary)
        raise
    if durable:
        sync_directory(directory)


def sync_directory(path: str | os.PathLike[str]) -> None:
    """Make the names in a directory survive a power failure."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
