"""Records: small durable values that the daemon keeps beside the core's state, such as role grants and audit entries.

A record is a metadata row whose name starts with `~`. It is written in an ordinary commit, so it is fenced, replicated
and copied like any other row, and it can be atomic with a command. It differs from the core's rows in two ways:

* It has no event. Replacing or deleting a record therefore removes the old value, which matters for secrets, and
  frequent updates do not grow the event log.
* Recovery does not load it. Records are read by key range, so their number does not affect startup or memory.

Keys have the form `KIND/...`, e.g. `secret/research/wandb/key`, and are sorted by their UTF-8 bytes.
"""

from collections.abc import Callable, Mapping
from typing import Protocol

from ffd.core.commands import Answer
from ffd.errors import FfdError

ROW_PREFIX = "~"  # sorts after the names of all other metadata rows
LAST_CHAR = "\U0010ffff"  # `prefix + LAST_CHAR` sorts after every key with that prefix

Changes = Mapping[str, bytes | None]  # the new value of each key; None deletes the record, and b"" is not allowed
# Returns the records to write in the commit of a command, given the core's response to it. It must not raise.
Attachment = Callable[[Answer | FfdError | None], Changes]


class Records(Protocol):
    """The leader's access to records. Reads return only durable values."""

    async def get(self, key: str) -> bytes | None:
        """Return a record's value, or None if there is no such record."""
        ...

    async def scan(
        self, prefix: str, *, after: str = "", before: str = "", limit: int = 1_000, reverse: bool = False
    ) -> list[tuple[str, bytes]]:
        """Return up to `limit` records whose keys start with `prefix`, as (key, value) in key order.

        `after` and `before` are whole keys and exclusive bounds. With `reverse`, start at the highest key.
        """
        ...

    async def cached(self, prefix: str) -> Mapping[str, bytes]:
        """Return an in-memory view of all records with this prefix, which every later commit updates.

        The first call for a prefix reads the store. The view is valid until this daemon stops being the leader. Use it
        only for kinds of records whose number is limited.
        """
        ...

    async def write(self, changes: Changes) -> None:
        """Write records atomically, and return once they are durable. The write completes even if this is cancelled."""
        ...
