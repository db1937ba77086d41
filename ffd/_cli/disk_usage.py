"""Fetch the disk usage of runs, for commands in which it is optional information."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ffd.errors import Refusal

if TYPE_CHECKING:
    from ffd.client._client import Client
    from ffd.protocol.disk_shapes import DiskUsage, RunFiles

# The daemon is too old to measure files, or it has just deleted the run.
IGNORED_CODES = ("unsupported", "not_found")


async def fetch_disk_usage(client: Client, ref: str = "") -> DiskUsage | None:
    """Fetch the disk usage of a run or of the client's project. Return None if the daemon cannot report it."""
    try:
        return await client.disk_usage(ref)
    except Refusal as error:
        if error.code not in IGNORED_CODES:
            raise
    return None


async def fetch_total_disk_usage(client: Client) -> DiskUsage | None:
    """Fetch the disk usage of all readable projects. A daemon before 0.9.0 reports only the client's project."""
    try:
        return await client.disk_usage(project="*")
    except Refusal as error:
        if error.code not in ("invalid", *IGNORED_CODES):
            raise
    return await fetch_disk_usage(client)


async def fetch_run_files(client: Client, ref: str) -> RunFiles | None:
    """Fetch the location and size of a run's files. Return None if the daemon cannot report them."""
    usage = await fetch_disk_usage(client, ref)
    if usage is None:
        return None
    return usage.runs[0]
