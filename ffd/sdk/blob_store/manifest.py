"""The format of manifests, which describe a large file or a directory as a list of blobs.

The contents of all files are concatenated in the order of `entries`, and cut into `chunks`. Small files thus share a
blob, and a large file spans several. A directory with a file of 9 MiB, a small script and a link looks like this:

    {"ffd_manifest": 1,
     "chunks": [["9f86...", 8388608], ["60b3...", 1048600]],
     "entries": [["", "directory", 0, ""], ["latest", "link", 0, "model.bin"],
                 ["model.bin", "file", 9437184, ""], ["serve.sh", "executable", 24, ""]]}

The first entry is the root, and has an empty path. Times and owners are not stored, so equal trees have equal digests.
"""

from __future__ import annotations

import json
import re
from typing import NamedTuple

from ffd.errors import Refusal

MAGIC = b'{"ffd_manifest":'  # a file that starts with this is never stored as a plain blob
VERSION = 1
MAX_BLOB_BYTES = 64 << 20
MAX_ENTRIES_COUNT = 500_000
MAX_DEPTH = 200
DIRECTORY, FILE, EXECUTABLE, LINK = "directory", "file", "executable", "link"
_DIGEST = re.compile(r"[0-9a-f]{64}")


class Chunk(NamedTuple):
    digest: str
    size: int


class Entry(NamedTuple):
    """A file, directory or symbolic link.

    Attributes:
        path: The path relative to the root.
        target: The target of a link, relative to the link's directory.
    """

    path: str
    kind: str
    size: int = 0
    target: str = ""


class Manifest(NamedTuple):
    chunks: list[Chunk]
    entries: list[Entry]

    @property
    def size(self) -> int:
        return sum(chunk.size for chunk in self.chunks)

    def encode(self) -> bytes:
        fields = {"ffd_manifest": VERSION, "chunks": self.chunks, "entries": self.entries}
        return json.dumps(fields, separators=(",", ":")).encode()


def check_digest(digest: str) -> str:
    if not _DIGEST.fullmatch(digest):
        raise Refusal(f"{digest[:80]!r} is not a SHA-256 digest", field="digest")
    return digest


def decode_manifest(data: bytes) -> Manifest:
    """Parse a manifest. Raise `Refusal` unless all of its paths and links stay inside the tree."""
    try:
        fields = json.loads(data)
        if fields["ffd_manifest"] != VERSION:
            raise Refusal("the manifest was written by a newer version of ffd", code="unsupported", hint="upgrade ffd")
        manifest = Manifest([Chunk(*each) for each in fields["chunks"]], [Entry(*each) for each in fields["entries"]])
        _check_sizes(manifest)
        _check_paths(manifest.entries)
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as error:
        raise Refusal(f"invalid manifest: {str(error)[:300]}") from None
    return manifest


def check_entries(entries: list[Entry]) -> None:
    """Raise `Refusal` unless all paths and links stay inside the tree."""
    try:
        _check_paths(entries)
    except (ValueError, LookupError) as error:
        raise Refusal(f"invalid file list: {str(error)[:300]}") from None


def _check_sizes(manifest: Manifest) -> None:
    for digest, size in manifest.chunks:
        if not _DIGEST.fullmatch(digest) or type(size) is not int or not 0 < size <= MAX_BLOB_BYTES:
            raise ValueError(f"the chunk {digest!r} has an invalid digest or size")
    for path, kind, size, _ in manifest.entries:
        if type(size) is not int or size < 0 or kind not in (FILE, EXECUTABLE, *(() if size else (DIRECTORY, LINK))):
            raise ValueError(f"{path!r} has an invalid kind or size")
    if manifest.size != sum(entry.size for entry in manifest.entries):
        raise ValueError("the sizes of its chunks and of its files differ")
    if not 0 < len(manifest.entries) <= MAX_ENTRIES_COUNT:
        raise ValueError(f"it must have between 1 and {MAX_ENTRIES_COUNT:,} entries")


def _check_paths(entries: list[Entry]) -> None:
    """Check that each entry is in an earlier directory, so that nothing is ever written through a link.

    A link may only go up and then down. Otherwise, `other-link/..` could leave the tree.
    """
    if entries[0].path != "" or entries[0].kind == LINK:
        raise ValueError("its first entry is not the root")
    kinds: dict[tuple[str, ...], str] = {(): entries[0].kind}
    for path, kind, _, target in entries[1:]:
        names = tuple(path.split("/"))
        if not is_name(names[-1]) or kinds.get(names[:-1]) != DIRECTORY or names in kinds or len(names) > MAX_DEPTH:
            raise ValueError(f"the path {path!r} is repeated or leaves the tree")
        kinds[names] = kind
        if kind == LINK and target != ".":
            steps = target.split("/")
            up = next((index for index, step in enumerate(steps) if step != ".."), len(steps))
            if up >= len(names) or not all(map(is_name, steps[up:])):
                raise ValueError(f"the link {path!r} leaves the tree")


def is_name(name: str) -> bool:
    name.encode(errors="surrogateescape")  # raises ValueError if no file system could store the name
    return name not in ("", ".", "..") and "\0" not in name
