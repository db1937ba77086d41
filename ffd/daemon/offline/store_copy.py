"""Copy an entire store, including finished workflows and the event log, for `ffd store copy`.

The source data is not modified. The target is written in one transaction, so an interrupted copy leaves it unchanged.
The target is then read back to verify its hash chain and to compare each table with the source.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from hashlib import blake2b

import msgspec

from ffd.daemon.offline.offline_lease import OfflineLease
from ffd.errors import PluginError, Refusal
from ffd.plugins.ports import CopiedStore, Head, Page

MAX_REPORTED_PROBLEMS = 5  # maximum number of problems listed in the error message
MIGRATION_TABLES = frozenset(("format", "migrations"))  # they differ if a migration has moved rows without a commit


class TableChecksums:
    """A running checksum for each table of a store."""

    def __init__(self) -> None:
        self._tables: dict[str, blake2b] = {}
        self._encode = msgspec.msgpack.Encoder().encode

    def add(self, page: Page) -> None:
        table = self._tables.setdefault(page.table, blake2b(digest_size=32))
        for row in page.rows:
            table.update(self._encode(row))

    def differing(self, other: TableChecksums) -> list[str]:
        """Return the names of the tables whose checksums differ from those in `other`."""
        digests, other_digests = (
            {name: table.digest() for name, table in sums._tables.items()} for sums in (self, other)
        )
        return sorted(name for name in digests | other_digests if digests.get(name) != other_digests.get(name))


async def copy(
    source: CopiedStore, held: OfflineLease, target: CopiedStore, held_target: OfflineLease, replace: bool
) -> Head:
    """Copy `source` to `target`, verify the copy, and return the latest commit, which both stores now share.

    If an earlier run already wrote all the data, the target is only verified. It is rewritten if one of the stores
    has been migrated since.

    Args:
        held: The source's leader lease, which keeps daemons from writing to it.
        held_target: The target's leader lease.
        replace: If true, always rewrite the target, even if it has data that is not in the source.
    """
    head, target_head = await source.head(), await target.head()
    if not head.number:
        raise Refusal(
            "the source store is empty, so there is nothing to copy",
            code="not_found",
            hint="select the source data with --state or --config",
        )
    if target_head.number and not replace and not await source.has(target_head):  # an earlier copy may be overwritten
        raise Refusal(
            f"the target store contains data that is not in the source (the target is at commit {target_head.number},"
            f" the source at commit {head.number})",
            code="conflict",
            hint="check that the source and target are not swapped; if they are correct, copy to an empty store"
            " or use --replace to delete the target's data",
        )
    differing = None
    if target_head == head and not replace:
        differing = (await _checksums(source, held)).differing(await _checksums(target, held))
    if differing is None or MIGRATION_TABLES.intersection(differing):
        source_sums = TableChecksums()
        async with aclosing(_read(source, source_sums, held)) as pages:
            await target.fill(pages, held_target.lease, held.lease.epoch)
        differing = source_sums.differing(await _checksums(target, held))
    problems = [f"table {table} differs from the source" for table in differing] or (await target.verify()).faults
    if problems:
        raise PluginError(
            f"the copy failed verification: {'; '.join(problems[:MAX_REPORTED_PROBLEMS])}",
            code="damaged",
            hint="the source is unchanged: check it with `ffd fsck`, then copy again with --replace",
        )
    return head


async def _checksums(store: CopiedStore, lease: OfflineLease) -> TableChecksums:
    await lease.renew()  # confirm that no daemon has taken the lease so far
    sums = TableChecksums()
    async with aclosing(_read(store, sums, lease)) as pages:
        async for _ in pages:
            pass
    return sums


async def _read(store: CopiedStore, sums: TableChecksums, lease: OfflineLease) -> AsyncGenerator[Page]:
    async with aclosing(store.pages()) as pages:
        async for page in pages:
            sums.add(page)
            yield page
            await lease.renew_if_due()
