"""Record the final size of each log that `log_shipper` has moved to the cold store, so that a reader notices a loss.

The sizes are records, because a marker in the cold store would be deleted together with the log. They stay for as long
as the workflow is stored or archived. Before storage format 7, an empty log had no record.

    logs/size/ID/TASK.ITEM.ATTEMPT/RANK    [size, whether its TTL has passed]
"""

from collections.abc import Sequence

import msgspec

from ffd.core.model import AttemptId
from ffd.daemon.backend.engine import DaemonEngine
from ffd.daemon.queries.losses import SIZES
from ffd.plugins.interfaces import optional
from ffd.plugins.interfaces.cold_logs import FinalSize
from ffd.plugins.interfaces.records import ROW_PREFIX, Records
from ffd.plugins.ports import Store
from ffd.plugins.support.concurrency import for_each

PREFIX = SIZES
PAGE_COUNT = 1_000
WORKERS_COUNT = 16

_decode = msgspec.json.Decoder(FinalSize).decode


class RecordedSizes:
    """The implementation of `cold_logs.FinalSizes`. Any daemon can read the sizes, but only the leader writes them."""

    def __init__(self, store: Store, engine: DaemonEngine) -> None:
        self._store = store
        self._engine = engine

    async def get(self, attempt: AttemptId, rank: int) -> FinalSize:
        return await self._find(attempt, rank) or FinalSize()

    async def _find(self, attempt: AttemptId, rank: int) -> FinalSize | None:
        name = ROW_PREFIX + _key(attempt, rank)
        rows = await optional.read_meta(self._store, name, f"{name}\x01", 1, False)
        return _decode(rows[0][1]) if rows else None

    async def extend(self, attempt: AttemptId, rank: int, size: int, *, is_first: bool = False) -> None:
        recorded = None if is_first else await self._find(attempt, rank)
        if recorded is None or size > recorded.size:
            value = msgspec.json.encode(FinalSize(size))
            await self._engine.require_leader().records.write({_key(attempt, rank): value})


async def retire(records: Records, workflows: Sequence[int], *, are_kept: bool) -> None:
    """Mark the logs of these workflows as expired if the workflows `are_kept`, and otherwise delete their sizes."""

    def expired(value: bytes) -> bytes:
        return msgspec.json.encode(FinalSize(_decode(value).size, is_expired=True))

    async def update(workflow: int) -> None:
        after = ""
        while page := await records.scan(f"{PREFIX}{workflow}/", after=after, limit=PAGE_COUNT):
            await records.write({key: expired(value) if are_kept else None for key, value in page})
            if len(page) < PAGE_COUNT:
                break
            after = page[-1][0]

    await for_each(update, workflows, WORKERS_COUNT)


def _key(attempt: AttemptId, rank: int) -> str:
    return f"{PREFIX}{attempt.path()}/{rank}"
