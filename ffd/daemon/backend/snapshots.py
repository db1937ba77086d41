"""Read a snapshot of the cluster for `ffd simulate`: the stored state, the scheduler's reservations and the settings.

This is unrelated to code snapshots.
"""

import msgspec

from ffd.core.limits import Limits as CoreLimits
from ffd.core.model import Rows
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.queries.reads import Reads
from ffd.protocol.shapes import SnapshotHead


async def read_snapshot(deps: Dependencies, version: str, reads: Reads) -> tuple[SnapshotHead, Rows]:
    from ffd.core.scheduler.reservation_copies import copy_reservations  # `ffd ls` must not load the scheduler.

    reservations = await reads.cluster(copy_reservations)  # This waits until the state that it saw is stored.
    loaded = await deps.store.load(None)
    settings = deps.settings
    limits = CoreLimits(**{name: getattr(settings.limits, name) for name in CoreLimits.__struct_fields__})
    head = SnapshotHead(
        version,
        loaded.head.number,
        deps.clock.wall_ms(),
        msgspec.msgpack.encode(settings.scheduling),
        msgspec.msgpack.encode(limits),
        reservations,
    )
    return head, loaded.rows
