"""Find a file of the code snapshot that a task has changed, and that a later task seems to expect in its new form.

    prep     writes features.csv in its own copy of the snapshot
    train    needs prep, and runs train.py, which reads features.csv: the old one, from the snapshot

Without the old file, `train` would fail. With it, the run succeeds on the wrong data, so it gets a doubt.
"""

from __future__ import annotations

import os
import posixpath
import re
from contextlib import suppress

from ffd.errors import FfdError
from ffd.portable.program_files import has_name, program_files
from ffd.portable.report_lines import Doubt, Record
from ffd.runner.file_trees import signature
from ffd.runner.setup import Setup

FILES_COUNT = 100  # Further changed files are not examined.
_NOT_DATA = re.compile(r"\.(log|lock|pyc|out)$|\.egg-info/")
# A line that writes the file, or that gets it from the run directory.
_NOT_READING = re.compile(r"""FFD_RUN_DIR|["'][wa]b?["']|\b(save\w*|dump|write\w*|to_\w+)\(|\s>>?\s*[\w"']""")


def stale_copy_doubts(setup: Setup) -> list[Record]:
    """Return the doubt for $FFD_OUTPUT, if there is one. Call this after the program has succeeded."""
    changed = [path for path, original in setup.copies.items() if _has_changed(path, original)]
    names = [os.path.relpath(path, setup.directory) for path in changed]
    names = [name for name in names if not _NOT_DATA.search(name)][:FILES_COUNT]
    if not names:
        return []
    from ffd.sdk.snapshots.archive import Archive

    with suppress(OSError, FfdError), Archive(setup.daemon.blobs.get(setup.plan["code"])) as snapshot:
        for task, (workdir, command) in setup.plan["later_commands"].items():
            text = "\n".join((command, *program_files(command, snapshot.read, workdir).values()))
            reading = "\n".join(line for line in text.splitlines() if not _NOT_READING.search(line))
            for name in names:
                if has_name(reading, posixpath.basename(name)) and _differs(setup, name, snapshot.read(name)):
                    message = (
                        f"changed {name} in its own copy of the code, but {task} gets the snapshot's; "
                        f"declare it as an artifact, and add it to the `inputs` of {task}"
                    )
                    return [Doubt("stale_copy", message)]
    return []


def _has_changed(path: str, original: tuple[int, ...]) -> bool:
    try:
        return signature(path) != original and os.path.isfile(path)
    except OSError:
        return False


def _differs(setup: Setup, name: str, original: bytes | None) -> bool:
    """Return whether the file `name` is in the snapshot, and now has other content than `original`."""
    if original is None:
        return False
    with open(os.path.join(setup.directory, name), "rb") as file:
        return file.read(len(original) + 1) != original
