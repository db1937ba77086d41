"""The stored format of backups, which every later release must read. docs/reference/backup-format.md describes it.

    backups/NAME.json       a `Manifest`, written last: a backup exists only if it is complete
    packs/NAME/000001       pieces of files, joined without any framing

The manifest locates the index, which lists every file and its pieces. A later backup refers to the pieces that earlier
ones have stored, so it writes only what is new. No object ever changes.
"""

import gzip
import re
import secrets
import time
import zlib
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from typing import Annotated, Literal

import msgspec

from ffd.errors import PluginError

FORMAT = 1
MANIFESTS, PACKS = "backups/", "packs/"
NAME = r"\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{8}"
MANIFEST_KEY = re.compile(rf"{MANIFESTS}({NAME})\.json")
PACK_KEY = re.compile(rf"{PACKS}({NAME})/\d{{6,}}")
MAX_PIECE_BYTES = 8 << 20
# The first segment of a path in the index says where the file belongs.
DATABASE, RUNS, BLOBS, KEYS = b"ffd.db", b"runs/", b"blobs/", b"keys/"
SECRET_KEYS, TOKEN_KEY = KEYS + b"secret.keys", KEYS + b"token.key"

Count = Annotated[int, msgspec.Meta(ge=0, le=2**62)]
Kind = Literal["file", "directory", "link"]


class Piece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The `size` bytes of a file at `offset`, which are stored in the object `pack` at `start`."""

    offset: Count
    size: Annotated[int, msgspec.Meta(ge=1, le=MAX_PIECE_BYTES)]
    sha256: str
    pack: str
    start: Count


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A file, directory or symbolic link.

    Attributes:
        size: The size of a file. The ranges that no piece covers are holes.
        target: What a link points to.
        version: A number that changes with the source's content, or 0 if the next backup must read the source again.
    """

    path: bytes
    kind: Kind
    mode: Annotated[int, msgspec.Meta(ge=0, le=0o777)]
    modified_at_ns: int
    size: Count
    target: bytes
    version: int
    pieces: tuple[Piece, ...]


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The description of one backup.

    Attributes:
        created_at_ms: When the snapshot of the database was taken.
        store: The store that the database came from. The copy is a SQLite file in any case.
        commit: The number of the database's latest commit.
        runs_dir: Where the files below `runs/` were.
        omitted: What the backup leaves out, as sentences for the operator.
        packs: The size of every object that the backup needs, by key.
        database: The ID of the database, or "" if it has none.
        partial_checkpoints: The workflows with a checkpoint directory that was not copied consistently.
        omits_cold_logs: Whether the cold logs were in ClickHouse, and thus not in the blob store.
        source: The host and the state directory that were backed up, as HOST:PATH.
        omits_blobs: Whether the blob store was not read. The index then repeats the blobs of an earlier backup.
        blobs_from: The name of that earlier backup, or "" if there was none.
    """

    format: int
    name: str
    created_at_ms: Annotated[int, msgspec.Meta(ge=0, le=2**45)]
    ffd_version: str
    store: str
    commit: Count
    runs_dir: str
    omitted: tuple[str, ...]
    index: tuple[Piece, ...]
    packs: dict[str, Count]
    database: str = ""
    partial_checkpoints: tuple[int, ...] = ()
    omits_cold_logs: bool = False
    source: str = ""
    omits_blobs: bool = False
    blobs_from: str = ""


class _Versioned(msgspec.Struct):
    format: int


def new_name(after: str = "") -> str:
    """Return a unique name. Names sort by time, and this one follows `after` even if the clock was set back."""
    now_ms = time.time_ns() // 1_000_000
    with suppress(ValueError):
        now_ms = max(now_ms, round(datetime.strptime(after[:20], "%Y%m%dT%H%M%S.%f%z").timestamp() * 1000) + 1)
    seconds, ms = divmod(now_ms, 1000)
    return f"{time.strftime('%Y%m%dT%H%M%S', time.gmtime(seconds))}.{ms:03d}Z-{secrets.token_hex(4)}"


def manifest_key(name: str) -> str:
    return f"{MANIFESTS}{name}.json"


def only_blobs(entries: dict[bytes, Entry]) -> dict[bytes, Entry]:
    return {path: entry for path, entry in entries.items() if path.startswith(BLOBS)}


def damaged(what: str) -> PluginError:
    hint = (
        "use another backup, or restore the undamaged files with --skip-damaged; "
        "`ffd backup create --full` writes a backup that shares nothing with this one"
    )
    return PluginError(what, code="damaged", hint=hint)


def encode_manifest(manifest: Manifest) -> bytes:
    return msgspec.json.encode(manifest) + b"\n"


def decode_manifest(name: str, stored: bytes) -> Manifest:
    """Decode the manifest of the backup `name`. Raise PluginError if it is damaged or in a newer format."""
    stored = stored.removeprefix(b"\xef\xbb\xbf")
    try:
        if (version := msgspec.json.decode(stored, type=_Versioned).format) > FORMAT:
            message = f"the backup {name} has format {version}, but this version of ffd reads formats up to {FORMAT}"
            raise PluginError(message, code="newer_format", hint="run the version that wrote the backup")
        return msgspec.json.decode(stored, type=Manifest)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise damaged(f"{manifest_key(name)} is damaged: {error}") from None


def encode_index(entries: Iterable[Entry]) -> bytes:
    return gzip.compress(msgspec.msgpack.encode(sorted(entries, key=lambda entry: entry.path)), 1, mtime=0)


def decode_index(name: str, stored: bytes) -> dict[bytes, Entry]:
    """Decode an index. Raise PluginError unless a restore would write all of it inside the directories that it owns."""
    try:
        listed = msgspec.msgpack.decode(gzip.decompress(stored), type=list[Entry])
    except (OSError, EOFError, zlib.error, msgspec.DecodeError) as error:
        raise damaged(f"the index of the backup {name} is damaged: {error}") from None
    entries = {entry.path: entry for entry in listed}
    for path in entries:
        if not _is_safe(path, entries):
            raise damaged(f"the index of the backup {name} has the invalid path {path!r}")
    if DATABASE not in entries:
        raise damaged(f"the backup {name} has no database")
    return entries


def _is_safe(path: bytes, entries: dict[bytes, Entry]) -> bool:
    if not path.startswith(RUNS):
        return entries[path].kind == "file" and (path in (DATABASE, SECRET_KEYS, TOKEN_KEY) or path.startswith(BLOBS))
    parent, _, name = path.rpartition(b"/")
    is_in_directory = parent + b"/" == RUNS or (parent in entries and entries[parent].kind == "directory")
    return is_in_directory and name not in (b"", b".", b"..") and b"\0" not in name + entries[path].target
