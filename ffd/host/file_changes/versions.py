"""The versions of files and directories, and the text in which cached results store them.

    Name          Text                      Type
    params.yaml   10:5d1f03aa               FileVersion, with its size and CRC-32
    big.bin       90000000@1700000000       FileVersion, with its size and modification time
    shards/       1c291ca3/index            ListingVersion, which leaves out the name `index`
    model         {"count":3,"digest":...   TreeVersion

A leading `?` sets `is_optional`: the path may be temporary or node-local, so its absence is no change.
"""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from ffd.host.read_recorder import OPTIONAL, names_version


class FileVersion(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, tag="file"):
    """A regular file. A version that was just read has both checksums or none, and a stored one may have either."""

    size: int
    modified_ns: int = 0
    sha256: str = ""
    crc32: str = ""
    is_optional: bool = False

    @property
    def is_hashed(self) -> bool:
        return bool(self.sha256 or self.crc32)

    def differs_from(self, current: FileVersion) -> bool:
        if self.size != current.size:
            return True
        if self.sha256:
            return self.sha256 != current.sha256
        if self.crc32:
            return self.crc32 != current.crc32
        return self.modified_ns != current.modified_ns


class ListingVersion(msgspec.Struct, frozen=True, gc=False):
    """The names in a directory, apart from the `ignored` ones, which the run writes."""

    checksum: str
    ignored: tuple[str, ...] = ()
    is_optional: bool = False

    def differs_from(self, names: Iterable[str]) -> bool:
        return names_version(set(names).difference(self.ignored)) != self.checksum


class TreeVersion(msgspec.Struct, frozen=True, omit_defaults=True, gc=False, tag="tree"):
    """The files below a directory, or those that a glob pattern matches."""

    count: int = 0
    digest: str = ""  # of their names and versions
    ignored: tuple[str, ...] = ()  # the paths below it that the run writes
    ignores_code: bool = False
    is_hashed: bool = False  # the digest covers the content of every file
    is_truncated: bool = False  # it has too many entries to examine them all
    is_optional: bool = False
    is_quoted: bool = False  # only code or settings name it (see `unnamed_paths`), and it may be a single file


Version = FileVersion | ListingVersion | TreeVersion


def encode_version(version: Version) -> str:
    if version.is_optional:
        return OPTIONAL + encode_version(replace(version, is_optional=False))
    if isinstance(version, TreeVersion):
        return msgspec.json.encode(version).decode()
    if isinstance(version, ListingVersion):
        return "/".join((version.checksum, *version.ignored))
    return f"{version.size}:{version.crc32}" if version.crc32 else f"{version.size}@{version.modified_ns}"


def decode_listing(text: str) -> ListingVersion:
    checksum, *names = text.removeprefix(OPTIONAL).split("/")
    return ListingVersion(checksum, tuple(names), text.startswith(OPTIONAL))


def decode_version(name: str, text: str) -> Version | None:
    """Return the version that is stored for `name`, or None if the text is invalid, which a task can bring about."""
    if name.endswith("/"):
        return decode_listing(text)
    is_optional = text.startswith(OPTIONAL)
    text = text.removeprefix(OPTIONAL)
    try:
        if text.startswith("{"):
            return replace(msgspec.json.decode(text, type=TreeVersion), is_optional=is_optional)
        if ":" in text:
            size, crc32 = text.split(":")
            return FileVersion(int(size), crc32=crc32, is_optional=is_optional)
        size, modified_ns = text.split("@")
        return FileVersion(int(size), int(modified_ns), is_optional=is_optional)
    except ValueError, msgspec.DecodeError:
        return None
