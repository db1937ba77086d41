"""Keep the submitted workflow files inside the compiled definition, as `Spec.source`.

The compiled definition cannot replace the files, because it has no comments and can depend on the parameters. As a
part of it, the files follow a run through retries, the archive, backups and deletion.

The files never decide whether two definitions are equal. Compare and hash the result of `without_source`.
"""

from __future__ import annotations

import zlib

import msgspec
from msgspec.structs import replace

from ffd.core.spec import Spec


class SourceFiles(msgspec.Struct, frozen=True, array_like=True):
    """The files of a submission, with the fields of the same names in `Submission`. This struct is stored."""

    filename: str
    format: str
    source: bytes
    documents: dict[str, bytes]


def with_source(spec: Spec, files: SourceFiles) -> Spec:
    return replace(spec, source=zlib.compress(msgspec.msgpack.encode(files)))


def without_source(spec: Spec) -> Spec:
    return replace(spec, source=b"")


def source_of(spec: Spec) -> SourceFiles | None:
    """Return the stored files of `spec`, or None if a release before 0.10.0 stored it.

    They can include private files that are not sub-workflows. To show or compare them, select the real ones with
    `ffd._source.used_documents`.
    """
    if not spec.source:
        return None
    return msgspec.msgpack.decode(zlib.decompress(spec.source), type=SourceFiles)
