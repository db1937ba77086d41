"""The optional log store feature that lets `timeout.idle` ignore the output of a gang's services."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from ffd.core.model import AttemptId
from ffd.plugins._interfaces.optional import supports
from ffd.plugins.ports import LogStore


class SupportsRankActivity(Protocol):
    async def ranks_touched_at_ms(self, attempt: AttemptId, ranks: Collection[int]) -> int:
        """Return the time of the latest output of some ranks in Unix milliseconds, or 0 if no output is known."""


async def logged_at_ms(logs: LogStore, attempt: AttemptId, ranks: Collection[int] | None) -> int:
    """Return when one of `ranks` last printed. All ranks count if that is None, or if the store lacks the feature."""
    if ranks is None or not supports(logs, SupportsRankActivity):
        return await logs.touched_at_ms(attempt)
    return await logs.ranks_touched_at_ms(attempt, ranks)
