"""Fetch the disk usage of runs, for commands in which it is optional information."""

from typing import TYPE_CHECKING

from ffd.errors import Refusal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.protocol.disk_shapes import DiskUsage, RunFiles


async def fetch_disk_usage(client: Client, ref: str = "") -> DiskUsage | None:
    """Fetch the disk usage of a run or of the client's project. Return None if the run has just been deleted."""
    try:
        return await client.disk_usage(ref)
    except Refusal as error:
        if error.code != "not_found":
            raise
    return None


async def fetch_run_files(client: Client, ref: str) -> RunFiles | None:
    """Fetch the location and size of a run's files. Return None if the run has just been deleted."""
    usage = await fetch_disk_usage(client, ref)
    if usage is None:
        return None
    return usage.runs[0]
