"""Separate the code in a data directory from the data, so that a sweep's snapshot has the code.

    data/loader.py         copied
    data/aug/crop.py       copied
    data/aug/masks/        linked
    data/train.csv         linked

Only small directories are searched and split, because each entry that is not code needs a link of its own.
"""

import os
from collections import deque
from collections.abc import Collection
from itertools import islice

CODE_SUFFIXES = (".py", ".sh")
ENTRIES_COUNT = 200  # in one directory
DIRECTORIES_COUNT = 200


def find_code(directory: str) -> set[str]:
    """Return the paths of the code files below `directory`, without following links."""
    code: set[str] = set()
    pending = deque([] if os.path.islink(directory) else [directory])
    for _ in range(DIRECTORIES_COUNT):
        if not pending:
            break
        for entry in _entries(pending.popleft()):
            if entry.is_dir(follow_symlinks=False) and not entry.name.startswith("."):
                pending.append(entry.path)
            elif entry.name.endswith(CODE_SUFFIXES) and entry.is_file(follow_symlinks=False):
                code.add(entry.path)
    return code


def paths_around(path: str, code: Collection[str]) -> list[str]:
    """Return the fewest paths that cover everything in `path` except the files in `code`."""
    if path in code:
        return []
    if not any(file.startswith(f"{path}/") for file in code):
        return [path]
    return [each for entry in _entries(path) for each in paths_around(entry.path, code)]


def _entries(directory: str) -> list[os.DirEntry[str]]:
    """List a directory without Python's bytecode. Return no entries if it is too large or cannot be read."""
    try:
        with os.scandir(directory) as listing:
            entries = list(islice(listing, ENTRIES_COUNT + 1))
    except OSError:
        return []
    if len(entries) > ENTRIES_COUNT:
        return []
    return sorted((entry for entry in entries if entry.name != "__pycache__"), key=lambda entry: entry.name)
