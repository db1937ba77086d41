"""One store into another, whole: live workflows, those that have ended, and all that happened (`ffd store copy`).

The source is only read. The target gets everything in one transaction, so after an interruption it is as it was before.
Then it is read back: its chain of commits must be sound, and each table must have the rows that the source gave.
Called by `wire.copy`. Never here: SQL, or which stores there are.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing
from hashlib import blake2b

import msgspec

from ffd.daemon.offline_lease import OfflineLease
from ffd.errors import PluginError, Refusal
from ffd.plugins.ports import CopiedStore, Head, Page

FAULTS_COUNT = 5  # that the error repeats


class Sums:
    """A digest of each table."""

    def __init__(self) -> None:
        self._tables: dict[str, blake2b] = {}
        self._encode = msgspec.msgpack.Encoder().encode

    def add(self, page: Page) -> None:
        table = self._tables.setdefault(page.table, blake2b(digest_size=32))
        for row in page.rows:
            table.update(self._encode(row))

    def differing(self, other: Sums) -> list[str]:
        """Names of tables."""
        mine, others = ({name: table.digest() for name, table in one._tables.items()} for one in (self, other))
        return sorted(name for name in mine | others if mine.get(name) != others.get(name))


async def copy(
    source: CopiedStore, held: OfflineLease, target: CopiedStore, held_target: OfflineLease, replace: bool
) -> Head:
    """The head that both have now. What an interrupted copy has finished is only checked."""
    head, there = await source.head(), await target.head()
    if not head.number:
        raise Refusal("there is nothing to copy", code="not_found", hint="name the state with --state or --config")
    if there.number and not replace and not await source.has(there):  # else it is an earlier copy
        raise Refusal(
            f"the target has state of its own: {there.number} commits; the source has {head.number}",
            code="conflict",
            hint="check the direction; then copy to an empty one, or give up what it has with --replace",
        )
    given, found = Sums(), Sums()
    async with aclosing(_read(source, given, held)) as pages:
        if there != head or replace:
            await target.fill(pages, held_target.lease, held.lease.epoch)
        else:
            async for _ in pages:
                pass
    await held.renew()  # nobody has led meanwhile
    async with aclosing(_read(target, found, held)) as pages:
        async for _ in pages:
            pass
    faults = [f"{table} differs" for table in given.differing(found)] or (await target.verify()).faults
    if faults:
        raise PluginError(
            f"the copy is not sound: {'; '.join(faults[:FAULTS_COUNT])}",
            code="damaged",
            hint="the source is unchanged: check it with `ffd fsck`, then copy again with --replace",
        )
    return head


async def _read(store: CopiedStore, sums: Sums, held: OfflineLease) -> AsyncGenerator[Page]:
    async with aclosing(store.pages()) as pages:
        async for page in pages:
            sums.add(page)
            yield page
            await held.keep()
