"""List the cached results of a project, without blocking the event loop."""

import anyio.lowlevel

from ffd.core.cache.entries import CacheEntry, entry_of
from ffd.daemon.loaded_term import LoadedTerm

BATCH_COUNT = 1_000  # cached results that are decoded between two turns of the event loop


async def cached_results(term: LoadedTerm, project: str, now_ms: int) -> list[CacheEntry]:
    await term.commits.wait_readable()
    entries = []
    for number, (key, row) in enumerate(list(term.state.result_cache), 1):
        if entry := entry_of(key, row, project, now_ms):
            entries.append(entry)
        if not number % BATCH_COUNT:
            await anyio.lowlevel.checkpoint()
    await term.commits.wait_durable()
    return entries
