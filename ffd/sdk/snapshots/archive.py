"""Pack, read and unpack a code snapshot, which is a zip archive of a project's files.

    train.py                        a file, with mode 644 or 755
    conf/current.yaml -> v2.yaml    a symbolic link, which must stay inside the tree
    .ffd-workflow/workflow.yaml     the workflow file as submitted; it is not part of the tree that tasks see

The same files always give the same bytes: entries are sorted and have no timestamps or owners. An archive may come from
anyone, so `Archive` checks every name, link and size before anything is read or written.
"""

from __future__ import annotations

import io
import os
import stat
import zipfile
import zlib
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256

from ffd.errors import Refusal

ARCHIVE_BYTES = 64 << 20  # size of a packed snapshot, which must fit in one blob
EXPANDED_BYTES = 1 << 30  # total size of the files, whatever `limits.code_bytes` is set to
FILES_COUNT = 20_000
PATH_CHARS = 1_024  # length of a path or of a link's target
LINK_HOPS_COUNT = 40  # links followed while resolving one path
LINK_STEPS_COUNT = 1_000_000  # path components that following links may add, in total
CHUNK_BYTES = 1 << 20
DOCUMENTS = ".ffd-workflow/"
WHOLE_TREE = "."
PENDING = "pending"  # in a dry run, stands for a snapshot that has not been uploaded
_FILE, _EXECUTABLE, _LINK = stat.S_IFREG | 0o644, stat.S_IFREG | 0o755, stat.S_IFLNK | 0o777
_UNIX = 3  # the zip format's code for entries that have Unix modes
_ZIP_ERRORS = (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, ValueError, OverflowError)


class ArchiveTooLarge(Exception):
    """Raised by `pack` if the compressed files do not fit in one blob."""


def pack(root: str, paths: Iterable[str], documents: Mapping[str, bytes] | None = None) -> bytes:
    """Build the archive of the files and links `paths`, which are relative to `root`, and of the workflow files.

    Raise `ArchiveTooLarge` as soon as it outgrows `ARCHIVE_BYTES`.
    """
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:

        def add(name: str, mode: int, content: bytes) -> None:
            entry = zipfile.ZipInfo(name)
            entry.create_system, entry.external_attr = _UNIX, mode << 16
            archive.writestr(entry, content, zipfile.ZIP_DEFLATED, compresslevel=1)
            if buffer.tell() > ARCHIVE_BYTES:
                raise ArchiveTooLarge

        for path in sorted(paths):
            full_path = os.path.join(root, path)
            mode = os.lstat(full_path).st_mode
            if stat.S_ISLNK(mode):
                add(path, _LINK, os.fsencode(link_target(root, path)))
            else:
                with open(full_path, "rb", buffering=0) as file:
                    add(path, _EXECUTABLE if mode & stat.S_IXUSR else _FILE, file.read())
        for name, content in sorted((documents or {}).items()):
            add(DOCUMENTS + name, _FILE, content)
    if buffer.tell() > ARCHIVE_BYTES:
        raise ArchiveTooLarge
    return buffer.getvalue()


def link_target(root: str, path: str) -> str:
    """Return where a link finally leads, relative to the link's own directory, so that it works in any copy."""
    link = os.path.join(root, path)
    return os.path.relpath(os.path.realpath(link), os.path.realpath(os.path.dirname(link)))


def unpack(source: str | bytes, directory: str) -> list[str]:
    """Write a snapshot's tree into `directory`, and return the relative paths of its files and links.

    `source` is the archive or its path. Raise `Refusal` if it is invalid, and `OSError` if a file already exists or
    cannot be written.
    """
    with Archive(source) as archive:
        return archive.extract(directory)


class Archive:
    """A validated snapshot. The constructor raises `Refusal` if the archive is damaged, unsafe or too large.

    Attributes:
        paths: The sorted paths of the tree's files and links.
        sizes: The size of each of them.
    """

    def __init__(self, source: str | bytes) -> None:
        try:
            self._zip = zipfile.ZipFile(io.BytesIO(source) if isinstance(source, bytes) else source)
        except _ZIP_ERRORS as error:
            raise _invalid(f"it is not a zip archive ({error})") from None
        try:
            self._entries = _checked_entries(self._zip.infolist())
            self.paths = sorted(name for name in self._entries if not name.startswith(DOCUMENTS))
            self.sizes = {path: self._entries[path].file_size for path in self.paths}
            self._link_steps_count = 0
            self._links = {
                path: os.fsdecode(b"".join(self._chunks(path))) for path in self.paths if self._mode(path) == _LINK
            }
            for path, target in self._links.items():
                if not target or "\0" in target or self._resolve(path) is None:
                    raise _invalid(f"the link {path!r} does not lead to a path inside the tree")
            for name in self._entries.keys() - self.sizes.keys():  # `ffd code get` writes these into the tree
                if self._resolve(name[len(DOCUMENTS) :]) is None:
                    raise _invalid(f"{name!r} does not lead to a path inside the tree")
        except BaseException:
            self._zip.close()
            raise
        self._content_digests: dict[str, bytes] = {}

    def __enter__(self) -> Archive:
        return self

    def __exit__(self, *_: object) -> None:
        self._zip.close()

    def read(self, path: str) -> bytes | None:
        """Return the content of a file, following links, or None if the tree has no such file."""
        resolved = self._resolve(path)
        if resolved not in self._entries or resolved.startswith(DOCUMENTS):
            return None
        return b"".join(self._chunks(resolved))

    def documents(self) -> dict[str, bytes]:
        """Return the workflow files that were saved with the tree."""
        names = [name for name in self._entries if name.startswith(DOCUMENTS)]
        return {name[len(DOCUMENTS) :]: b"".join(self._chunks(name)) for name in names}

    def digest(self, path: str = WHOLE_TREE) -> str:
        """Hash the names, modes and contents of everything that can be read through `path`. Return "" if it is absent.

        Unlike the digest of the archive, this depends neither on the compression nor on the workflow file.
        """
        start = self._resolve(path)
        if start is None or (start and not self._under(start)):
            return ""
        covered: set[str] = set()
        visited, pending = {start}, [start]
        while pending:
            for name in self._under(pending.pop()):
                covered.add(name)
                if name in self._links and (target := self._resolve(name) or "") not in visited:
                    visited.add(target)
                    pending.append(target)
        hasher = sha256(f"{start}\0".encode(errors="surrogateescape"))
        for name in sorted(covered):
            hasher.update(f"{name}\0{self._mode(name)}\0".encode() + self._content_digest(name))
        return hasher.hexdigest()

    def extract(self, directory: str) -> list[str]:
        """Write the tree into `directory` without overwriting anything, and return `paths`."""
        root = os.path.realpath(directory)
        for parent in sorted({"", *(path.rpartition("/")[0] for path in self.paths)}):
            _check_inside(root, parent)  # `directory` may already contain links
            os.makedirs(os.path.join(root, parent), exist_ok=True)
        for path in self.paths:
            if path not in self._links:
                flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
                with open(os.open(os.path.join(root, path), flags, stat.S_IMODE(self._mode(path))), "wb") as file:
                    file.writelines(self._chunks(path))
        for path, target in self._links.items():  # last, so that nothing is written through a link
            os.symlink(target, os.path.join(root, path))
        for path in self._links:
            _check_inside(root, path)  # a file system that ignores case can resolve a link differently
        return self.paths

    def _mode(self, name: str) -> int:
        mode = self._entries[name].external_attr >> 16
        if stat.S_ISLNK(mode):
            return _LINK
        return _EXECUTABLE if mode & stat.S_IXUSR else _FILE

    def _chunks(self, name: str) -> Iterator[bytes]:
        """Yield an entry's content. `zipfile` stops at the declared size and verifies the checksum."""
        try:
            with self._zip.open(self._entries[name]) as file:
                while chunk := file.read(CHUNK_BYTES):
                    yield chunk
        except _ZIP_ERRORS as error:
            raise _invalid(f"{name!r} is damaged ({error})") from None

    def _content_digest(self, name: str) -> bytes:
        if name not in self._content_digests:
            hasher = sha256()
            for chunk in self._chunks(name):
                hasher.update(chunk)
            self._content_digests[name] = hasher.digest()
        return self._content_digests[name]

    def _under(self, path: str) -> list[str]:
        """Return the file `path`, or the files in the directory `path`. The root is ""."""
        if not path:
            return self.paths
        if path in self._entries and not path.startswith(DOCUMENTS):
            return [path]
        after = chr(ord("/") + 1)
        return self.paths[bisect_left(self.paths, f"{path}/") : bisect_left(self.paths, path + after)]

    def _resolve(self, path: str) -> str | None:
        """Follow the links in `path` as the operating system would. Return None if it leaves the tree or loops."""
        resolved: list[str] = []
        pending, hops = path.split("/")[::-1], 0
        if path.startswith("/"):
            return None
        while pending:
            part = pending.pop()
            if part == "..":
                if not resolved:
                    return None
                resolved.pop()
            elif part not in ("", "."):
                target = self._links.get("/".join((*resolved, part)))
                if target is None:
                    resolved.append(part)
                    continue
                hops += 1
                if hops > LINK_HOPS_COUNT or target.startswith("/"):
                    return None
                pending += target.split("/")[::-1]
                self._link_steps_count += len(pending) + len(resolved)
                if self._link_steps_count > LINK_STEPS_COUNT:
                    raise _invalid("it has too many links, or they are nested too deeply")
        return "/".join(resolved)


def _checked_entries(entries: list[zipfile.ZipInfo]) -> dict[str, zipfile.ZipInfo]:
    """Check the archive's directory, and return its entries by name. Entries for directories are dropped."""
    entries = [entry for entry in entries if not entry.filename.endswith("/")]
    if (
        sum(not entry.filename.startswith(DOCUMENTS) for entry in entries) > FILES_COUNT
        or len(entries) > 2 * FILES_COUNT
    ):
        raise _invalid(f"it has more than {FILES_COUNT:,} files")
    if sum(entry.file_size for entry in entries) > EXPANDED_BYTES:
        raise _invalid(f"it expands to more than {EXPANDED_BYTES:,} bytes")
    by_name: dict[str, zipfile.ZipInfo] = {}
    for entry in entries:
        name, kind = entry.orig_filename, stat.S_IFMT(entry.external_attr >> 16)
        if len(name) > PATH_CHARS or "\0" in name or not {"", ".", ".."}.isdisjoint(name.split("/")):
            raise _invalid(f"{name[:200]!r} is not a relative path inside the tree")
        if kind not in (0, stat.S_IFREG, stat.S_IFLNK) or (kind == stat.S_IFLNK and entry.file_size > PATH_CHARS):
            raise _invalid(f"{name!r} is neither a file nor a valid link")
        if entry.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED) or entry.header_offset < 0:
            raise _invalid(f"{name!r} is damaged, or compressed with another method than deflate")
        if by_name.setdefault(name, entry) is not entry:
            raise _invalid(f"it contains {name!r} twice")
    ordered = sorted(name.replace("/", "\0") for name in by_name)  # puts a path directly before the paths below it
    for index in range(1, len(ordered)):
        if ordered[index].startswith(ordered[index - 1] + "\0"):
            name = ordered[index - 1].replace("\0", "/")
            raise _invalid(f"{name!r} is both a directory and a file or link")
    return by_name


def _check_inside(root: str, path: str) -> None:
    if os.path.commonpath((root, os.path.realpath(os.path.join(root, path)))) != root:
        raise _invalid(f"{path!r} leads out of {root}")


def _invalid(problem: str) -> Refusal:
    return Refusal(f"invalid code snapshot: {problem}", field="code", hint="create the snapshot with `ffd submit`")
