"""Keep the submitted workflow files inside the compiled definition, as `Spec.source`.

The compiled definition cannot replace the files, because it has no comments and can depend on the parameters. As a
part of it, the files follow a run through retries, the archive, backups and deletion.

The files never decide whether two definitions are equal. Compare and hash the result of `without_source`.
"""

import codecs
import zlib

import msgspec
from msgspec.structs import asdict, replace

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
    `ffd.compiler.source.used_documents`.
    """
    if not spec.source:
        return None
    return stored_in_utf8(msgspec.msgpack.decode(zlib.decompress(spec.source), type=SourceFiles))


def stored_in_utf8[Files: msgspec.Struct](files: Files) -> Files:
    """Convert the stored files of a run or schedule to UTF-8. Releases up to 0.11.0 also stored UTF-16."""
    fields = asdict(files)
    documents = {path: _as_utf8(content) for path, content in fields["documents"].items()}
    return replace(files, source=_as_utf8(fields["source"]), documents=documents)


def _as_utf8(content: bytes) -> bytes:
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return content.decode("utf-16", errors="replace").encode()
    return content
