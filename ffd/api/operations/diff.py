"""Compare two runs, for both gRPC and HTTP."""

from ffd.api.access import Access
from ffd.api.connections.team_slots import TeamSlots
from ffd.protocol.diff_shapes import RunDiff


async def compare(access: Access, slots: TeamSlots, ref: str, other: str, project: str) -> RunDiff:
    """Compare two runs that the caller can read. A reader may also download their snapshots and locks as blobs."""
    a = await access.locate(ref, project)
    b = await access.locate(other, project)
    async with slots.slot(access.team):
        return await access.engine.diff(a, b)
