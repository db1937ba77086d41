"""The blobs in a backup, as a blob store that can only be read."""

from bisect import bisect_left
from collections.abc import AsyncIterable, AsyncIterator, Mapping

from ffd.daemon.backup.layout import BLOBS, Entry
from ffd.daemon.backup.repository import PieceReader
from ffd.errors import Refusal
from ffd.plugins.interfaces.blob_store import BlobInfo, missing_object

READ_ONLY = "a backup cannot be changed"


class BlobView:
    """The implementation of `BlobStore` on a backup's index."""

    def __init__(self, entries: Mapping[bytes, Entry], reader: PieceReader) -> None:
        self._entries = entries
        self._paths = sorted(path for path in entries if path.startswith(BLOBS))
        self._reader = reader

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        if (entry := self._entries.get(BLOBS + key.encode())) is None:
            raise missing_object(key)
        return b"".join([data async for data in self._reader.stream(entry)])[start:end]

    async def head(self, key: str) -> BlobInfo | None:
        entry = self._entries.get(BLOBS + key.encode())
        return None if entry is None else _info(entry)

    async def list(self, prefix: str) -> AsyncIterator[BlobInfo]:
        start = BLOBS + prefix.encode()
        for path in self._paths[bisect_left(self._paths, start) : bisect_left(self._paths, start + b"\xff")]:
            yield _info(self._entries[path])

    async def presigned_url(self, key: str, life_s: float) -> str:
        return ""

    async def put(self, key: str, data: bytes | AsyncIterable[bytes]) -> None:
        raise Refusal(READ_ONLY, code="unsupported")

    async def delete(self, key: str) -> None:
        raise Refusal(READ_ONLY, code="unsupported")


def _info(entry: Entry) -> BlobInfo:
    return BlobInfo(entry.path.removeprefix(BLOBS).decode(errors="replace"), entry.size, entry.modified_at_ns // 10**6)
