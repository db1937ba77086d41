"""Tune garbage collection and request transparent huge pages for a process that only runs simulations.

A large simulation holds gigabytes of small, long-lived objects. Usage:

    with Heap() as heap:
        while world.run(steps_count=10_000):
            heap.follow()

Do not use this module in a daemon, because it can pause the process.
"""

import ctypes
import gc
import mmap
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from types import TracebackType

GC_THRESHOLD = (1_000_000, 50, 1_000)
GROWN_BYTES = 64 << 20  # rescan the heap once it has grown by this much
COLLAPSE = 25  # MADV_COLLAPSE (Linux 6.1): convert to huge pages now, regardless of the system's policy
_ANONYMOUS = re.compile(r"([0-9a-f]+)-([0-9a-f]+) rw-p 0+ 00:00 0 *(\[heap\])?$")


class Heap:
    """A context manager that speeds up a large simulation by reducing memory management overhead.

    It makes two independent optimizations:

    * Inside the `with` block, Python's cyclic garbage collector runs less often. Reference counting then frees most
      temporary objects before the collector spends time on scanning them.
    * The `follow` method, which the caller must call periodically, asks Linux to move the process's memory to huge
      pages. Larger pages cause fewer misses in the CPU's address translation cache (TLB).
    """

    def __init__(self) -> None:
        self._threshold = gc.get_threshold()
        self._resident_bytes = 0  # resident size on entry, or at the last move to huge pages

    def __enter__(self) -> Heap:
        self._resident_bytes = _resident_bytes()
        gc.set_threshold(*GC_THRESHOLD)
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        gc.set_threshold(*self._threshold)

    def follow(self) -> None:
        """Ask Linux to move the process's memory to huge pages, if it has grown by at least `GROWN_BYTES`.

        Call this periodically. It is cheap unless memory has grown, and has no effect on a system without huge pages.
        """
        resident_bytes = _resident_bytes()
        self._resident_bytes = min(self._resident_bytes, resident_bytes)  # freed memory may be allocated again
        if _huge_page_bytes() and resident_bytes - self._resident_bytes >= GROWN_BYTES:
            self._resident_bytes = resident_bytes
            for start, end in _anonymous_ranges(_huge_page_bytes()):
                _libc().madvise(start, end - start, COLLAPSE)  # on failure, the range keeps its normal pages


def _resident_bytes() -> int:
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE
    except OSError:
        return 0


@cache
def _huge_page_bytes() -> int:
    """Return the size of a huge page, or 0 if the system does not support huge pages."""
    try:
        return int(Path("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size").read_text())
    except OSError:
        return 0


@cache
def _libc() -> ctypes.CDLL:
    libc = ctypes.CDLL(None)
    libc.madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
    return libc


def _anonymous_ranges(page_bytes: int) -> Iterator[tuple[int, int]]:
    """Yield the (start, end) addresses of private anonymous mappings, trimmed to whole huge pages."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        match = _ANONYMOUS.fullmatch(line)
        if match is not None:
            start, end = -(-int(match[1], 16) // page_bytes) * page_bytes, int(match[2], 16) // page_bytes * page_bytes
            if start < end:
                yield start, end
