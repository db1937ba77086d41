"""Download a large object as parallel range requests, because a service limits the rate of each connection.

For an object of 40 MiB:

    GET key                        gives the size and the ETag, and is read only up to 8 MiB
    GET key, Range: 8 to 16 MiB    and three more at the same time, each of which must have that ETag

Each response is streamed to its place in the file, so memory does not grow with the object. obstore retries a failed
request, resumes a broken response, and checks that a response has the requested range.
"""

from __future__ import annotations

import errno
import threading
from typing import Any

PARALLEL_RANGES_COUNT = 16  # for all objects together
MIN_RANGE_BYTES, MAX_RANGE_BYTES = 8 << 20, 128 << 20
MIN_RANGES_COUNT, PREFERRED_RANGES_COUNT = 4, 64  # for one object
BUFFER_BYTES = 1 << 20
_CONNECTIONS = threading.Semaphore(PARALLEL_RANGES_COUNT)


def can_split(response: Any) -> bool:
    """Return whether an object is large, and has a strong ETag to show that all ranges belong to one version."""
    etag = response.meta["e_tag"]
    return bool(etag) and not etag.startswith("W/") and response.meta["size"] >= MIN_RANGES_COUNT * MIN_RANGE_BYTES


class RangeDownload:
    """The download of one object to `path`. `response` is the unread answer to a request for the whole object."""

    def __init__(self, store: Any, key: str, path: str, response: Any) -> None:
        self._store = store
        self._key = key
        self._path = path
        self._first = response
        self._etag: str = response.meta["e_tag"]
        self._size: int = response.meta["size"]
        self._range_bytes = min(max(self._size // PREFERRED_RANGES_COUNT + 1, MIN_RANGE_BYTES), MAX_RANGE_BYTES)
        self._has_failed = False

    def run(self) -> bool:
        """Write the file, and return whether it is complete. Raise `OSError` if the disk is full.

        After False, one plain request may still work: the object may have been replaced, the server may ignore
        `Range`, or the file system may only allow sequential writes.
        """
        from concurrent.futures import ThreadPoolExecutor

        open(self._path, "wb").close()
        with ThreadPoolExecutor(PARALLEL_RANGES_COUNT) as pool:
            list(pool.map(self._copy_range, range(0, self._size, self._range_bytes)))
        return not self._has_failed

    def _copy_range(self, start: int) -> None:
        from obstore.exceptions import BaseError

        end = min(start + self._range_bytes, self._size)
        try:
            if start == 0:
                self._write(self._first, start, end)
                return
            with _CONNECTIONS:
                if not self._has_failed:
                    self._write(self._store.get(self._key, options={"range": (start, end)}), start, end)
        except (BaseError, OSError, ValueError) as error:
            self._has_failed = True
            if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise

    def _write(self, response: Any, start: int, end: int) -> None:
        """Write a response to its place. Raise `ValueError` if it is too short or from another version."""
        if (response.meta["e_tag"], response.meta["size"]) != (self._etag, self._size):
            raise ValueError("the object was replaced")
        remaining = end - start
        with open(self._path, "r+b") as file:
            file.seek(start)
            for chunk in response.stream(min_chunk_size=BUFFER_BYTES):
                remaining -= file.write(memoryview(chunk)[:remaining])
                if not remaining or self._has_failed:
                    return
        raise ValueError("the response is too short")
