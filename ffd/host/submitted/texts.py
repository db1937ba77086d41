"""Read the text that a run was submitted with, and decide which files a task gets from there instead of the disk.

    <store>/packs/<digest>     the size of a header, a newline, the header `PATH\\0SIZE\\0...`, and the files' text
    <store>/written/<digest>   an empty *mark*, whose time says when a task last wrote the path with that digest

A *set* is a list of packs, and a file's base name selects its pack. So an edit adds only one pack.
A file's *key* is its real directory and its own name. A link is stored with its target's text.

A copy of this file runs as each Python process starts, on Python 3.8 or newer. It must be quick to import, and not
import ffd.

`StoredSet` reads the packs. `TaskView.verdict` makes the decision for one file, in both the daemon and the `hook`.
"""

from __future__ import annotations

import os
from os import close, fstat, lstat, pread, stat, utime  # A program's mocks must not see these calls.
from os import open as open_fd
from stat import S_ISREG
from zlib import crc32

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    Period = tuple[int, int]  # its start and end, in nanoseconds since the epoch

PACKS, MARKS = "packs", "written"
FOREVER_NS = 1 << 62
CLOCK_TICK_NS = 4_000_000  # File times can lag behind the clock by this much.
HEADER_SIZE_CHARS = 16
SETTINGS_DIRS = frozenset({"conf", "config", "configs", "cfg", "cfgs"})
SETTINGS_LEVELS_COUNT = 3  # as in conf/server/db/mysql.yaml

# What a task gets of a stored file.
SAME = "same"  # The disk has the submitted text.
OLDER = "older"  # It gets the submitted text in place of the disk's.
OUTPUT = "output"  # It gets what a task wrote there.
UNSETTLED = "unsettled"  # It gets the disk's settings, which either a person or an unobserved program has changed.


def key_of(path: str) -> str:
    directory, name = os.path.split(path)
    return os.path.join(os.path.realpath(directory or "."), name)


def settings_dir_of(key: str) -> str:
    """Return the directory such as `conf` that a file belongs to, or "" if there is none or it has been deleted."""
    for _ in range(SETTINGS_LEVELS_COUNT):
        key = os.path.dirname(key)
        if os.path.basename(key) in SETTINGS_DIRS and os.path.lexists(key):
            return key
    return ""


def _changed_ns(path: str) -> int:
    """Return when a file last changed. For a deleted file, that is the time of the directory that lost it."""
    while not os.path.lexists(path):
        path = os.path.dirname(path)
    try:
        return max(stat(path).st_ctime_ns, lstat(path).st_ctime_ns)
    except FileNotFoundError:  # The link's target is gone.
        return lstat(path).st_ctime_ns


def pack_number(name: str, packs_count: int) -> int:
    """Return the position in a set of the pack for the files with this base name."""
    return crc32(os.fsencode(name)) % packs_count


def encode_pack(texts: Mapping[str, bytes]) -> bytes:
    header = os.fsencode("".join([f"{key}\0{len(text)}\0" for key, text in texts.items()]))
    return b"".join((b"%0*d\n" % (HEADER_SIZE_CHARS - 1, len(header)), header, *texts.values()))


def _read(path: str, size: int, offset: int = 0) -> bytes:
    descriptor = open_fd(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return pread(descriptor, size, offset) if S_ISREG(fstat(descriptor).st_mode) else b""
    finally:
        close(descriptor)


class _Pack:
    def __init__(self, path: str) -> None:
        self.path = path
        header_size = int(_read(path, HEADER_SIZE_CHARS))
        fields = os.fsdecode(_read(path, header_size, HEADER_SIZE_CHARS)).split("\0")
        self.places: dict[str, tuple[int, int]] = {}  # by key, the size and offset
        offset = HEADER_SIZE_CHARS + header_size
        for index in range(0, len(fields) - 1, 2):
            size = int(fields[index + 1])
            self.places[fields[index]] = (size, offset)
            offset += size
        self.names = {key.rpartition("/")[2] for key in self.places}


class StoredSet:
    """The files of one submission. Packs are read on demand, so the methods may raise OSError."""

    def __init__(self, store: str, packs: Sequence[str]) -> None:
        self.store = store
        self.packs = packs
        self._loaded: dict[int, _Pack] = {}

    def _pack(self, number: int) -> _Pack:
        if number not in self._loaded:
            self._loaded[number] = _Pack(f"{self.store}/{PACKS}/{self.packs[number]}")
        return self._loaded[number]

    def find(self, path: str) -> str:
        """Return the key of a stored file, or "". Most other names need no system call."""
        name = path.rpartition("/")[2]
        pack = self._pack(pack_number(name, len(self.packs)))
        if name not in pack.names:
            return ""
        key = key_of(path)
        return key if key in pack.places else ""

    def text(self, path: str) -> bytes | None:
        """Return a file's submitted text, or None if it is not stored."""
        key = self.find(path)
        return self.text_of_key(key) if key else None

    def text_of_key(self, key: str) -> bytes:
        pack = self._pack(pack_number(key.rpartition("/")[2], len(self.packs)))
        return _read(pack.path, *pack.places[key])

    def paths(self) -> list[str]:
        return [key for number in range(len(self.packs)) for key in self._pack(number).places]


def _mark_of(store: str, key: str) -> str:
    from hashlib import sha256  # Most processes never get here.

    return f"{store}/{MARKS}/{sha256(os.fsencode(key)).hexdigest()[:32]}"


def mark_written(store: str, key: str) -> None:
    """Note that a task writes a file or replaces a directory. That makes it an output for the runs that exist now."""
    mark = _mark_of(store, key)
    close(open_fd(mark, os.O_WRONLY | os.O_CREAT, 0o600))
    utime(mark)


class TaskView:
    """The source files as one task gets them.

    Attributes:
        stored_at_ns: When the set was read. Earlier writes of tasks are part of it.
        code_suffixes: The endings of code. The other files are settings, unless they start with `#!`.
        outputs: The absolute paths that the run declares as artifacts or checkpoints.
        unobserved: The periods in which programs ran whose writes ffd does not see.
    """

    def __init__(
        self,
        stored: StoredSet,
        stored_at_ns: int,
        code_suffixes: Iterable[str],
        outputs: Iterable[str] = (),
        unobserved: Iterable[Period] = (),
    ) -> None:
        self.stored = stored
        self.stored_at_ns = stored_at_ns
        self.code_suffixes = tuple(code_suffixes)
        self.outputs = tuple(outputs)
        self.unobserved = tuple(unobserved)

    def older_text(self, path: str) -> bytes | None:
        """Return the submitted text of a file if the task gets it in place of the disk's, or else None."""
        key = self.stored.find(path)
        if key and self.verdict(key) == OLDER:
            return self.stored.text_of_key(key)
        return None

    def verdict(self, key: str, more_unobserved: Callable[[], Iterable[Period]] = tuple) -> str:
        """Return what the task gets of a stored file.

        Deleted settings stay deleted, since most were old outputs, unless they were in a directory such as `conf`.
        """
        text = self.stored.text_of_key(key)
        is_code = key.endswith(self.code_suffixes) or text.startswith(b"#!")
        is_deleted = False
        try:
            if _read(key, len(text) + 1) == text:
                return SAME
        except (FileNotFoundError, NotADirectoryError):
            is_deleted = True
            if not is_code and not settings_dir_of(key):
                return OUTPUT
        if self._is_output(key):
            return OUTPUT
        if is_code:
            return OLDER
        changed_ns = _changed_ns(key)
        periods = (*self.unobserved, *more_unobserved())
        if any(start_ns - CLOCK_TICK_NS <= changed_ns <= end_ns for start_ns, end_ns in periods):
            return OUTPUT if is_deleted else UNSETTLED
        return OLDER

    def _is_output(self, key: str) -> bool:
        paths = {os.path.realpath(key)}
        while key != "/":
            paths.add(key)
            key = os.path.dirname(key)
        return not paths.isdisjoint(map(os.path.realpath, self.outputs)) or any(map(self.is_marked, paths))

    def is_marked(self, path: str) -> bool:
        try:
            descriptor = open_fd(_mark_of(self.stored.store, path), os.O_RDONLY)  # This refreshes the time on NFS.
        except FileNotFoundError:
            return False
        try:
            return fstat(descriptor).st_mtime_ns >= self.stored_at_ns - CLOCK_TICK_NS
        finally:
            close(descriptor)
