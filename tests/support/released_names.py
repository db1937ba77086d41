"""Read and write `tests/stored/names-COMMIT.txt`, the plain Python names that each release added.

After adding a row to `RELEASES`, write its file:

    PYTHONPATH=tests .venv/bin/python -m support.released_names VERSION
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from support.e2e.releases import RELEASES, ROOT, unpack_release

HEADER = """\
# The names and signatures that release {commit} added to those of earlier releases. Never edit this file.
# Each line is a module, then its names. `name=` is an optional parameter.
"""


def released(version: str) -> Iterator[tuple[str, str, list[str] | None]]:
    """Yield (module, name, parameters) for each name of a release. `parameters` is None for non-callables."""
    for module, entries in _parse(_path(version).read_text()).items():
        for entry in ("__name__", *entries):
            name, is_callable, parameters = entry.rstrip(")").partition("(")
            yield module, name, parameters.replace(",", " ").split() if is_callable else None


def added_names(version: str) -> str:
    """Return the content of a release's file, given the files of all earlier releases."""
    known: dict[str, set[str]] = {}
    versions = list(RELEASES)
    for earlier in versions[1 : versions.index(version)]:  # The signatures of the first build are not tested.
        for module, entries in _parse(_path(earlier).read_text()).items():
            known.setdefault(module, set()).update(entries)
    with TemporaryDirectory() as directory:
        source = unpack_release(version, Path(directory, "source"))
        command = [sys.executable, "-P", Path(__file__).with_name("plain_names.py"), source]
        listing = subprocess.check_output(command, text=True)
    text = HEADER.format(commit=RELEASES[version])
    for module, entries in _parse(listing).items():
        added = [entry for entry in entries if entry not in known.get(module, ())]
        if added or module not in known:
            text += " ".join((module, *added)) + "\n"
    return text


def _path(version: str) -> Path:
    return ROOT / "tests" / "stored" / f"names-{RELEASES[version]}.txt"


def _parse(text: str) -> dict[str, list[str]]:
    rows = [line.split() for line in text.splitlines() if not line.startswith("#")]
    return {module: entries for module, *entries in rows}


if __name__ == "__main__":
    _path(sys.argv[1]).write_text(added_names(sys.argv[1]))
