"""Tell a missing file from one that cannot be examined.

`Path.exists` returns False after any error, such as a denied permission or a failed network file system.
"""

from pathlib import Path


def exists(path: Path) -> bool:
    """Return whether `path` exists. Raise OSError if that is unknown."""
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True
