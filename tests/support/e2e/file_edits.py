"""The ways in which people edit, replace or only touch a file."""

import subprocess
from typing import NamedTuple

from support.e2e.recorded_reads import write


class Edit(NamedTuple):
    script: str  # for the file $1
    is_change: bool
    is_newer: bool = False  # the modification time shows the change


_OLDER = 'cp -p "$1" "$1~"; echo >>"$1~"; touch -t 200101010000 "$1~"'
EDITS = {
    "append": Edit('echo >>"$1"', is_change=True, is_newer=True),
    "mv": Edit(f'{_OLDER}; mv "$1~" "$1"', is_change=True),
    "stash": Edit('cp "$1" "$1~"; mv "$1~" "$1"', is_change=False),
    "cp": Edit(f'{_OLDER}; cp -p "$1~" "$1"', is_change=True),
    "ln": Edit(f'{_OLDER}; mv "$1~" "$1~$$"; ln -sfn "$PWD/$1~$$" "$1"', is_change=True),
    "touch": Edit('touch "$1"', is_change=False),
    "chmod": Edit('chmod g+w "$1"', is_change=False),
}


def apply_edit(kind: str, path: str) -> None:
    """Edit a file, at a time that differs from those before and after the call."""
    for _ in range(3):
        write({})
    subprocess.run(["sh", "-ec", EDITS[kind].script, "sh", path], check=True)
    write({})
