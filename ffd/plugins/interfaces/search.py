"""The rules by which the daemon and the stores search workflows and audit entries.

The stores' indexes contain the hashes that this module computes, so these must never change.
"""

from collections.abc import Iterable
from hashlib import blake2b
from typing import Protocol

import msgspec

from ffd.core.model import Listing
from ffd.plugins.ports import Lease, ListQuery, is_within

LABEL_PREFIX = b"L"


class SupportsHistoryTables(Protocol):
    """A store that keeps the archive index and the audit log in tables of their own (see `store.history`)."""

    async def search_archive(self, query: ListQuery, /) -> list[Listing] | None:
        """Return the matching archived workflows, newest first, or None while the table is incomplete.

        A workflow whose labels are not indexed matches any labels.
        """
        ...

    async def archived_without_labels(self, before: int, limit: int, /) -> list[int]:
        """Return the highest IDs below `before` of the archived workflows whose labels are not indexed."""
        ...

    async def migrate(self, lease: Lease, /) -> bool:
        """Migrate a limited number of rows from before storage format 7 atomically. Return False if none were left."""
        ...


def label_keys(labels: Iterable[tuple[str, str]]) -> tuple[bytes, ...]:
    """Return the index key of each label. It is a hash, because a label can be long or contain a NUL."""
    return tuple(LABEL_PREFIX + blake2b(msgspec.msgpack.encode(pair), digest_size=15).digest() for pair in labels)


def user_hash(user: str) -> str:
    return blake2b(user.encode(), digest_size=6).hexdigest()


def ran_in_period(listing: Listing, query: ListQuery) -> bool:
    has_started = not query.until_at_ms or listing.accepted_at_ms <= query.until_at_ms
    return has_started and (listing.live or listing.ended_at_ms >= query.since_at_ms)


def matches_filters(listing: Listing, query: ListQuery) -> bool:
    """Return whether a workflow matches a query, apart from the query's `labels` and `before`."""
    return (
        is_within(listing.project, query.project)
        and query.name in ("", listing.name)
        and query.number in (0, listing.number)
        and query.by in ("", listing.by)
        and (not query.states or listing.state in query.states)
        and ran_in_period(listing, query)
    )
