"""Compare the Python packages of two runs, for `ffd diff`.

`run_diff` calls `differing_locks`, and then `parse_lock` and `compare_locks` for each pair of lock files that differ.
`ffd.runner.python_env.locking` describes their format.

Only what gets installed counts. Indexes, mirrors and URLs are neither compared nor shown.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from ffd.daemon.backend.diff.report import DIGEST_CHARS, Report
from ffd.daemon.backend.diff.run_facts import RunFacts
from ffd.runner.python_env import pylock

HEADER = "# ffd: "
_CONTENT = re.compile(r'\b(?:sha256|commit-id) = "([0-9a-f]+)"')

LockPair = tuple[str, str]  # the digests of the locks in the two runs


class _Header(msgspec.Struct):
    python: str = ""
    local: dict[str, str] = {}
    system: dict[str, str] = {}


class _Package(NamedTuple):
    """A package in a lock, which may list it once per platform.

    Attributes:
        contents: The checksums of its files, its commit, or the checksum of its directory.
    """

    versions: set[str]
    contents: set[str]

    def text(self, has_content: bool = False) -> str:
        version = ", ".join(sorted(self.versions))
        if self.contents and (has_content or not version):
            return f"{version} (content {min(self.contents)[:DIGEST_CHARS]})".strip()
        return version or "unversioned"


class Lock(NamedTuple):
    python: str
    packages: dict[str, _Package]


def differing_locks(report: Report, a: RunFacts, b: RunFacts) -> dict[LockPair, list[str]]:
    """Return the pairs of different locks, each with its tasks, and report the tasks without a lock."""
    pairs: dict[LockPair, list[str]] = {}
    for name in filter(b.programs.__contains__, a.programs):
        resolvers = a.programs[name].resolver, b.programs[name].resolver
        old, new = a.locks.get(resolvers[0], ""), b.locks.get(resolvers[1], "")
        if not all(resolvers):
            report.cannot_compare("package", "packages", "ffd knows them only for a task with the field `python`", name)
        elif not old or not new:
            report.cannot_compare("package", "packages", f"{(b if old else a).label} has not resolved them", name)
        elif old != new:
            pairs.setdefault((old, new), []).append(name)
    return pairs


def parse_lock(data: bytes) -> Lock:
    """Parse a lock file. Raise `ValueError` if it is not one, or has the format of ffd 0.2."""
    text = data.decode()
    if not pylock.is_pylock(text):
        raise ValueError("not a pylock.toml")
    header = msgspec.json.decode(text.partition("\n")[0].removeprefix(HEADER), type=_Header)
    packages: dict[str, _Package] = {}

    def add(name: str, version: str, contents: list[str]) -> None:
        package = packages.setdefault(re.sub(r"[-_.]+", "-", name).lower(), _Package(set(), set()))
        package.versions.update([version] if version else [])
        package.contents.update(contents)

    for entry in pylock.parse(text):
        local = [header.local[path] for path in entry.locations() if path in header.local]
        add(entry.field("name"), entry.field("version"), local or _CONTENT.findall(entry.text))
    for name, version in header.system.items():
        add(name, version, [])
    return Lock(header.python, packages)


def compare_locks(report: Report, a: Lock, b: Lock, tasks: list[str]) -> None:
    for name, old, new in _differing_packages(a, b):
        report.differs("package", name, old, new, *tasks)


def _differing_packages(a: Lock, b: Lock) -> Iterator[tuple[str, str, str]]:
    shorter, longer = sorted((a.python, b.python), key=len)
    if not f"{longer}.".startswith(f"{shorter}."):  # 3.12 may have been 3.12.4.
        yield "python", a.python, b.python
    for name in sorted({*a.packages, *b.packages}):
        old, new = a.packages.get(name), b.packages.get(name)
        if old is None or new is None or old.versions != new.versions:
            yield name, old.text() if old else "", new.text() if new else ""
        elif old.contents and new.contents and old.contents.isdisjoint(new.contents):  # A release can gain wheels.
            yield name, old.text(has_content=True), new.text(has_content=True)
