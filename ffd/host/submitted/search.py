"""Find the code and settings below a directory, so that `store` can keep their text as it was at submission.

Nothing here reads a file's content, except for .gitignore.

The search skips hidden names, links to directories, Python environments, credentials and what git ignores. It takes
the directories below source files first, so that a data set cannot use up `ENTRIES_COUNT` before a package is reached.
"""

import os
import re
from collections import deque
from contextlib import suppress
from itertools import islice
from stat import S_ISREG

from ffd.host.file_changes.stalls import visit
from ffd.host.submitted import ignore_rules
from ffd.host.submitted.ignore_rules import IgnoreFile, Repository, is_ignored
from ffd.host.submitted.texts import SETTINGS_DIRS
from ffd.portable.command_words import CODE_SUFFIXES, MAKEFILES, SETTINGS_SUFFIXES, is_source
from ffd.portable.credential_files import is_credential

ENTRIES_COUNT = 20_000  # of all directories
SAMPLE_COUNT = 1_000  # A directory is data if it has more entries, and none of this many is code.
FILE_BYTES = 1 << 20
TOTAL_BYTES = 64 << 20

SOURCE_SUFFIXES = (*CODE_SUFFIXES, *SETTINGS_SUFFIXES, ".json", *MAKEFILES)
_SKIPPED_DIRS = frozenset({"__pycache__", "node_modules", "site-packages"})
_MARKERS = frozenset({"pyvenv.cfg", "conda-meta", "ffd.db"})  # of an environment or a daemon's state directory
_SURROGATE = re.compile("[\ud800-\udfff]")
_SECRET_SETTINGS = re.compile(r"(?<![a-z])(?:secret|credential)s?(?![a-z])", re.IGNORECASE)

Signature = tuple[int, int, int, int]  # a file's size, inode, modification time and change time
Files = dict[str, Signature]  # by key (see `texts`)


def signature_of(path: str) -> Signature | None:
    """Return a status that changes with a file's content, or None unless it is a small, readable, regular file."""
    try:
        descriptor = os.open(visit(path), os.O_RDONLY | os.O_NONBLOCK)  # NFS may report an old status until then.
    except OSError:
        return None
    try:
        status = os.fstat(descriptor)
    finally:
        os.close(descriptor)
    if not S_ISREG(status.st_mode) or status.st_size > FILE_BYTES:
        return None
    return status.st_size, status.st_ino, status.st_mtime_ns, status.st_ctime_ns


def may_have_secrets(name: str) -> bool:
    """Return whether a file or directory is hidden, or is named like credentials, such as `secrets.yaml`."""
    if name.startswith(".") or is_credential(name):
        return True
    return not name.endswith(CODE_SUFFIXES) and _SECRET_SETTINGS.search(name) is not None


class Search:
    """One search of the real directory `root`. `files` has the result."""

    def __init__(self, root: str, store: str) -> None:
        self.files: Files = {}
        self._root = root
        self._store = store
        self._left_count = ENTRIES_COUNT
        self._left_bytes = TOTAL_BYTES
        repository = Repository(visit(root))
        self._tracked = repository.tracked
        # The directories to visit, with their ignore rules. One is likely to have code if its parent has some.
        self._likely = deque([(root, repository.outer_rules)])
        self._unlikely: deque[tuple[str, tuple[IgnoreFile, ...]]] = deque()
        while (pending := self._likely or self._unlikely) and self._left_count > 0:
            with suppress(OSError):
                self._visit(*pending.popleft())

    def _entries(self, directory: str) -> list[os.DirEntry[str]]:
        """List a directory. Return nothing for a data set, a Python environment or a daemon's state directory."""
        with os.scandir(visit(directory)) as listing:
            entries = list(islice(listing, SAMPLE_COUNT + 1))
            is_data = len(entries) > SAMPLE_COUNT and not any(each.name.endswith(CODE_SUFFIXES) for each in entries)
            if directory == self._root or not is_data:
                entries += islice(listing, self._left_count)
        self._left_count -= len(entries)
        if directory != self._root and (is_data or not _MARKERS.isdisjoint([each.name for each in entries])):
            return []
        return entries

    def _visit(self, directory: str, rules: tuple[IgnoreFile, ...]) -> None:
        entries = self._entries(directory)
        if rules is not ignore_rules.EVERYTHING and any(entry.name == ignore_rules.FILE_NAME for entry in entries):
            rules = ignore_rules.read_rules(directory) + rules
        has_json_settings = not SETTINGS_DIRS.isdisjoint(directory[len(self._root) :].split("/"))
        count_before = len(self.files)
        below = []
        for entry in entries:
            name = entry.name
            if entry.is_dir(follow_symlinks=False):
                if name in _SKIPPED_DIRS or entry.path == self._store or may_have_secrets(name):
                    continue
                if not is_ignored(rules, f"{entry.path}/", f"{name}/"):
                    below.append((entry.path, rules))
                elif f"{entry.path}/" in self._tracked:
                    below.append((entry.path, ignore_rules.EVERYTHING))
            elif name.endswith(SOURCE_SUFFIXES):
                is_settings_or_code = has_json_settings or name.endswith(".py") or is_source(name)
                if is_settings_or_code and self._is_wanted(entry, rules):
                    self._add(entry)
        pending = self._likely if len(self.files) > count_before else self._unlikely
        pending += sorted(below, key=lambda each: each[0])

    def _is_wanted(self, entry: os.DirEntry[str], rules: tuple[IgnoreFile, ...]) -> bool:
        if may_have_secrets(entry.name):
            return False
        return not rules or entry.path in self._tracked or not is_ignored(rules, entry.path, entry.name)

    def _add(self, entry: os.DirEntry[str]) -> None:
        if not entry.path.isascii() and _SURROGATE.search(entry.path):  # A message could not name it.
            return
        if entry.is_symlink() and not is_storable(os.path.realpath(entry.path), self._root):
            return
        signature = signature_of(entry.path)
        if signature is not None and signature[0] <= self._left_bytes:
            self._left_bytes -= signature[0]
            self.files[entry.path] = signature


def is_storable(path: str, root: str) -> bool:
    """Return whether to store a file that a command or a link names, for a run in `root`.

    Outside `root`, it must have the same owner and file system. A system file may differ in a container or on a node.
    """
    if any(map(may_have_secrets, os.path.relpath(path, root).replace("../", "").split("/"))):
        return False
    if path.startswith(os.path.join(root, "")):
        return True
    try:
        file = os.stat(visit(path))
        project = os.stat(root)
    except OSError:
        return False
    is_system = path.startswith(("/etc/", "/usr/", "/opt/", "/bin/"))
    return not is_system and (file.st_uid, file.st_dev) == (project.st_uid, project.st_dev)
