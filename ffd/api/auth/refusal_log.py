"""Record refused requests in the audit log, at a bounded cost.

Anyone can cause a refusal, so a request never waits for its entry. Refusals are counted in memory and written together,
at most once every `FLUSH_INTERVAL_S`. Within each hour:

* Identical refusals share one entry, whose `count` grows.
* Each user gets `USER_ENTRIES` distinct entries. All unauthenticated callers count as one user.
* Beyond that, one more entry counts the rest of that user's refusals.
* Beyond `TOTAL_ENTRIES`, a last entry counts all further refusals.

A flood therefore adds few entries, and it never removes one.
"""

import asyncio
import time
from collections import Counter
from contextlib import suppress

import anyio
from msgspec.structs import replace

from ffd.api.auth import audit
from ffd.api.engine import Engine
from ffd.errors import FfdError
from ffd.protocol.role_shapes import AuditEntry

WINDOW_S = 3_600.0
USER_ENTRIES = 40
TOTAL_ENTRIES = 1_000
FLUSH_INTERVAL_S = 5.0
CLOSE_WAIT_S = 1.0
OVERFLOW = "other"  # the action of an entry that only counts refusals


class RefusalLog:
    """The refusals of the current hour, and the background task that stores them."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._window_end_s = 0.0
        self._entries: dict[tuple[str, ...], AuditEntry] = {}  # by the fields that make refusals identical
        self._user_counts: Counter[str] = Counter()
        self._unsaved: dict[str, AuditEntry] = {}  # by ID
        self._flushing = asyncio.Lock()
        self._writer: asyncio.Task[None] | None = None

    def add(self, user: str, source: str, action: str, code: str, project: str = "", target: str = "") -> None:
        """Count a refusal. Only its `code` is kept, because an error message can quote the request."""
        if time.monotonic() >= self._window_end_s:
            self._window_end_s = time.monotonic() + WINDOW_S
            self._entries.clear()
            self._user_counts.clear()
            if len(self._unsaved) > TOTAL_ENTRIES:  # a standby can never store them
                self._unsaved.clear()
        key = (user, source, action, project[: audit.TEXT_CHARS], target[: 2 * audit.TEXT_CHARS], "", code)
        if key not in self._entries and self._user_counts[user] >= USER_ENTRIES:
            key = (user, "", OVERFLOW, "", "", "too many different refusals to list", "refused")
        if key not in self._entries and len(self._entries) >= TOTAL_ENTRIES:
            key = ("", "", OVERFLOW, "", "", "too many refusals from all users to list", "refused")
        if key in self._entries:
            entry = replace(self._entries[key], count=self._entries[key].count + 1)
        else:
            entry = audit.new_entry(*key)
            self._user_counts[user] += 1
        self._entries[key] = self._unsaved[entry.id] = entry
        if self._writer is None or self._writer.done():
            self._writer = asyncio.create_task(self._write_periodically())

    async def _write_periodically(self) -> None:
        while self._unsaved:
            await asyncio.sleep(FLUSH_INTERVAL_S)
            await self.flush()

    async def flush(self) -> None:
        """Store the new and updated entries. If this daemon cannot write now, keep them for the next time."""
        async with self._flushing:
            entries = list(self._unsaved.values())
            if not entries:
                return
            with suppress(FfdError):
                records = self._engine.records()
                await records.write({key: row for entry in entries for key, row in audit.records_of(entry).items()})
                for entry in entries:
                    if self._unsaved.get(entry.id) is entry:  # otherwise, its count has grown during the write
                        del self._unsaved[entry.id]

    async def aclose(self) -> None:
        """Stop the background task, and try to store the remaining entries."""
        if self._writer is not None:
            self._writer.cancel()
            await asyncio.wait([self._writer])
        with anyio.move_on_after(CLOSE_WAIT_S):
            await self.flush()
