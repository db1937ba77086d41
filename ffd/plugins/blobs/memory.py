"""A blob store in memory, for tests and simulations."""

from collections.abc import AsyncIterable, AsyncIterator, Callable

from ffd.plugins.interfaces.blob_store import BlobInfo, check_key, missing_object


class MemoryBlobStore:
    """A `BlobStore` that does no I/O. `now_ms` supplies the modification times."""

    def __init__(self, now_ms: Callable[[], int] = lambda: 0) -> None:
        self._now_ms = now_ms
        self._objects: dict[str, tuple[BlobInfo, bytes]] = {}

    async def put(self, key: str, data: bytes | AsyncIterable[bytes]) -> None:
        check_key(key)
        content = data if isinstance(data, bytes) else b"".join([piece async for piece in data])
        self._objects[key] = BlobInfo(key, len(content), self._now_ms()), content

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        if check_key(key) not in self._objects:
            raise missing_object(key)
        return self._objects[key][1][start:end]

    async def head(self, key: str) -> BlobInfo | None:
        return self._objects[key][0] if check_key(key) in self._objects else None

    async def list(self, prefix: str) -> AsyncIterator[BlobInfo]:
        check_key(prefix.removesuffix("/"))
        for info, _ in tuple(self._objects.values()):
            if info.key.startswith(prefix):
                yield info

    async def delete(self, key: str) -> None:
        self._objects.pop(check_key(key), None)

    async def presigned_url(self, key: str, life_s: float) -> str:
        return ""
