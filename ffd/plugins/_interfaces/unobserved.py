"""Ask a runtime whether it can see an attempt's activity. Only the Kubernetes runtime can lose sight of it."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

from ffd.core.model import AttemptId
from ffd.plugins._interfaces.optional import supports
from ffd.plugins.ports import Runtime


class SupportsUnobserved(Protocol):
    def is_unobserved(self, attempt: AttemptId) -> bool:
        """Return whether an outage keeps the runtime from reading the attempt's logs."""

    async def unseen_activity_ms(self, attempt: AttemptId, ranks: Collection[int] | None = None) -> int:
        """Return the latest time at which the attempt counts as active although its stored logs lag behind, or 0.

        Only `ranks` count, unless that is None.
        """


async def unseen_activity_ms(
    runtime: Runtime | None, attempt: AttemptId, now_ms: int, ranks: Collection[int] | None = None
) -> int:
    """Return the latest time at which an attempt counts as active because nobody saw it be silent, or 0."""
    if not supports(runtime, SupportsUnobserved):
        return 0
    return now_ms if runtime.is_unobserved(attempt) else await runtime.unseen_activity_ms(attempt, ranks)
