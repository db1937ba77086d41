"""Test the simulator's heap tuning: garbage collector thresholds and transparent huge pages."""

import ctypes
import gc
import mmap
import re
from pathlib import Path

import pytest

from ffd.simulate import heap as simulate_heap
from ffd.simulate.heap import COLLAPSE, GROWN_BYTES, Heap

pytestmark = pytest.mark.slow

HUGE_PAGE_SIZE_FILE = Path("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size")


def huge_page_bytes() -> int:
    """Return how many bytes of this process's memory are backed by huge pages."""
    result = re.search(r"^AnonHugePages: +(\d+) kB$", Path("/proc/self/smaps_rollup").read_text(), re.MULTILINE)
    assert result is not None
    return int(result[1]) << 10


def test_gc_thresholds_are_restored_on_exit() -> None:
    before = gc.get_threshold()
    with Heap():
        assert gc.get_threshold()[0] > before[0]
    assert gc.get_threshold() == before


def can_collapse() -> bool:
    """Return whether this system can collapse memory into huge pages on request."""
    if not HUGE_PAGE_SIZE_FILE.exists():
        return False
    page_bytes = int(HUGE_PAGE_SIZE_FILE.read_text())
    with mmap.mmap(-1, 2 * page_bytes, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS) as area:
        area.write(bytes(2 * page_bytes))
        first = ctypes.c_char.from_buffer(area)
        start = -(-ctypes.addressof(first) // page_bytes) * page_bytes
        result = simulate_heap._libc().madvise(start, page_bytes, COLLAPSE)
        del first  # the mapping cannot be closed while this pointer exists
    return bool(result == 0)


@pytest.mark.full
@pytest.mark.skipif(not can_collapse(), reason="requires MADV_COLLAPSE (Linux 6.1 or later)")
def test_heap_growth_is_moved_to_huge_pages() -> None:
    with Heap() as heap:
        heap.follow()
        before = huge_page_bytes()
        objects = [bytes(64) for _ in range(3 * GROWN_BYTES // 100)]
        heap.follow()
        assert huge_page_bytes() > before
        assert all(value == bytes(64) for value in objects)


def test_memory_is_not_scanned_without_huge_page_support(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulate_heap, "_huge_page_bytes", lambda: 0)
    monkeypatch.setattr(simulate_heap, "_anonymous_ranges", lambda page_bytes: pytest.fail("unexpected memory scan"))
    with Heap() as heap:
        heap.follow()
