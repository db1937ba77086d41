"""Identify the code, settings and input files that a command leads to, so that `earlier_runs` notices an edit.

`python shard.py data.csv` leads to shard.py with its imports, to the settings that they name, and to data.csv. Nothing
behind `make` counts, because it decides itself what to rebuild.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from functools import cache, partial
from hashlib import sha256

from ffd.portable.checkpoint_dir import is_inside
from ffd.portable.command_words import COMMENT, Word, is_source, names_in, parse_command, without_outputs
from ffd.portable.program_files import FILE_BYTES, inputs_of, read_file, used_files

VERSIONS_COUNT = 100


def used_versions(command: str, artifact: str) -> dict[str, str]:
    """Return the version of each file that `command` leads to, except for those inside `artifact`."""
    words = _without_makefiles(without_outputs(parse_command(command)))
    paths = used_files(words, cache(partial(read_file, "")), words_in=_words_in, limit=VERSIONS_COUNT)
    root = os.path.realpath(artifact)
    return {path: version_of(path) for path in paths if not is_inside(os.path.realpath(path), root)}


def version_of(path: str) -> str:
    """Return a small file's checksum, a large file's size and time, or "" if the file is gone."""
    with suppress(OSError):
        status = os.stat(path)
        if status.st_size > FILE_BYTES:
            return f"{status.st_size} {status.st_mtime_ns}"
        return sha256(read_file("", path) or b"").hexdigest()
    return ""


def _words_in(word: Word, path: str, text: str) -> list[Word]:
    names = names_in(COMMENT.sub("", text), word.directory) if path.endswith(".py") else []
    settings = [name for name in names if is_source(name.text)]
    return _without_makefiles([*inputs_of(word, path, text), *settings])


def _without_makefiles(words: Iterable[Word]) -> list[Word]:
    return [word for word in words if word.role != "makefile"]
