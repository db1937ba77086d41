"""The conformance suite for `blob_store.BlobStore`. Call each function in `CHECKS` with an empty store."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from random import Random
from typing import Any

from ffd.errors import Refusal
from ffd.plugins.interfaces.blob_store import BlobStore

__all__ = ["CHECKS", "Check"]

Check = Callable[[BlobStore], Coroutine[Any, Any, None]]
LARGE = Random(1).randbytes(1 << 16) * 170  # enough for three parts of a multipart upload


async def _pieces(data: bytes, error: Exception | None = None) -> AsyncIterator[bytes]:
    for start in range(0, len(data), 700_000):
        yield data[start : start + 700_000]
    if error is not None:
        raise error


async def _refusal(call: Awaitable[object]) -> Refusal:
    try:
        await call
    except Refusal as error:
        return error
    raise AssertionError("expected a Refusal")


async def _keys(store: BlobStore, prefix: str) -> list[str]:
    return sorted([info.key async for info in store.list(prefix)])


async def an_object_can_be_written_replaced_and_deleted(store: BlobStore) -> None:
    key = "a/b-1/c_2.x=y,z@w"
    for data in (b"first", b"", b"second"):
        await store.put(key, data)
        info = await store.head(key)
        assert info is not None and (info.key, info.size) == (key, len(data))
        assert await store.get(key) == data
    for _ in range(2):
        await store.delete(key)
        assert await store.head(key) is None
        assert await _keys(store, "a/") == []


async def a_missing_object_is_not_found(store: BlobStore) -> None:
    await store.put("a/b", b"x")
    for key in ("a/c", "b/c"):
        assert await store.head(key) is None
        for start, end in ((0, None), (0, 5), (3, None), (2, 2)):
            assert (await _refusal(store.get(key, start, end))).code == "not_found"


async def a_range_is_read_like_a_slice(store: BlobStore) -> None:
    for data in (b"0123456789", b""):
        await store.put("a/b", data)
        for start in (0, 1, 9, 10, 11):
            for end in (None, 0, 1, 5, 10, 100):
                assert await store.get("a/b", start, end) == data[start:end], (data, start, end)


async def a_stream_is_stored_whole(store: BlobStore) -> None:
    for data in (b"", b"small", LARGE):
        await store.put("a/b", _pieces(data))
        assert await store.get("a/b") == data


async def a_failed_stream_changes_nothing(store: BlobStore) -> None:
    await store.put("a/old", b"old")
    for data in (b"small", LARGE):
        for key in ("a/old", "a/new"):
            error = Refusal("cut")
            assert await _refusal(store.put(key, _pieces(data, error))) is error
    assert await _keys(store, "a/") == ["a/old"]
    assert await store.get("a/old") == b"old"


async def a_cancelled_write_changes_nothing(store: BlobStore) -> None:
    has_stalled = asyncio.Event()

    async def stalling() -> AsyncIterator[bytes]:
        async for piece in _pieces(LARGE):
            yield piece
        has_stalled.set()
        await asyncio.Event().wait()

    writer = asyncio.create_task(store.put("a/b", stalling()))
    await has_stalled.wait()
    assert await _keys(store, "a/") == []
    writer.cancel()
    await asyncio.wait([writer])
    assert await store.head("a/b") is None


async def one_of_several_concurrent_writes_wins_whole(store: BlobStore) -> None:
    versions = [bytes([number]) * 100_000 for number in range(8)]
    await asyncio.gather(*(store.put("a/b", _pieces(version)) for version in versions))
    assert await store.get("a/b") in versions


async def a_listing_has_exactly_the_objects_below_its_prefix(store: BlobStore) -> None:
    inside = sorted(["p/a/1", "p/a/b/c/2", "p/a/b-c/3", "p/a/b.d"])
    for key in (*inside, "p/ab/1", "p/a.1/1", "q/a/1"):
        await store.put(key, key.encode())
    assert await _keys(store, "p/a/") == inside
    assert await _keys(store, "p/none/") == []
    assert all([info.size == len(info.key) async for info in store.list("p/")])


async def a_long_listing_is_complete(store: BlobStore) -> None:
    keys = sorted(f"a/{number}" for number in range(1_010))  # more than one page
    for start in range(0, len(keys), 20):
        await asyncio.gather(*(store.put(key, b"") for key in keys[start : start + 20]))
    assert await _keys(store, "a/") == keys


async def a_key_cannot_leave_the_store(store: BlobStore) -> None:
    for key in ("", "/a", "a/", "a//b", "../a", "a/../b", "a/.hidden", "a\\b", "a b", "a\0", "a/b\n", "a" * 256):
        for call in (store.put(key, b"x"), store.get(key), store.head(key), store.delete(key)):
            assert (await _refusal(call)).code == "invalid", key


CHECKS: tuple[Check, ...] = (
    an_object_can_be_written_replaced_and_deleted,
    a_missing_object_is_not_found,
    a_range_is_read_like_a_slice,
    a_stream_is_stored_whole,
    a_failed_stream_changes_nothing,
    a_cancelled_write_changes_nothing,
    one_of_several_concurrent_writes_wins_whole,
    a_listing_has_exactly_the_objects_below_its_prefix,
    a_long_listing_is_complete,
    a_key_cannot_leave_the_store,
)
