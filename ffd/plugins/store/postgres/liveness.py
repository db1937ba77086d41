"""Detect that the leader's process has died, so that a standby can take over before the lease expires.

A leader with a direct connection keeps a session-level advisory lock, which Postgres frees when the connection ends.
Behind a pooler, sessions do not belong to one client. The sign of death is then that the leader's advertised address
refuses connections. Either sign can be wrong, and neither appears if the leader is frozen or its machine is off.
"""

import asyncio
from urllib.parse import urlsplit

from ffd.plugins.store.lease import LeaseRow
from ffd.plugins.store.postgres import schema
from ffd.plugins.store.postgres.connections import Connection

PROBE_S = 1.0  # Time limit for connecting to the leader's address.


class LivenessProbe:
    """A standby's check of whether the holder of the lease is gone."""

    def __init__(self) -> None:
        self._probe: asyncio.Task[bool] | None = None
        self._probed_row: LeaseRow | None = None

    async def is_gone(self, db: Connection, row: LeaseRow) -> bool:
        """Return whether the holder of `row` seems to have died.

        The address is probed in the background, so that a silent machine does not delay the caller. A later call
        returns the result.
        """
        if row.terms.has_session:
            return bool(await db.fetchval(schema.IS_SESSION_GONE, row.epoch))
        if self._probe is not None and not self._probe.done():
            return False
        if self._probe is not None and self._probe.result() and self._probed_row == row:
            return True
        # `told` is the address that the holder advertises.
        self._probe, self._probed_row = asyncio.create_task(_refuses_connections(row.info().told)), row
        return False

    def close(self) -> None:
        if self._probe is not None:
            self._probe.cancel()


async def _refuses_connections(address: str) -> bool:
    """Return whether nothing listens at a daemon's address, which is `unix:PATH` or `[SCHEME://]HOST:PORT`."""
    try:
        async with asyncio.timeout(PROBE_S):
            if address.startswith("unix:"):
                _, writer = await asyncio.open_unix_connection(address.removeprefix("unix:").removeprefix("//"))
            else:
                parts = urlsplit(address if "://" in address else f"//{address}")
                if not parts.hostname or not parts.port:
                    return False
                _, writer = await asyncio.open_connection(parts.hostname, parts.port)
    except (OSError, ValueError) as error:
        return isinstance(error, ConnectionRefusedError)
    writer.close()
    return False
