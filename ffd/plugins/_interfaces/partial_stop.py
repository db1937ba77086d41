"""The optional runtime feature that stops only some replicas of a gang."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from ffd.core.model import AttemptId


class SupportsPartialStop(Protocol):
    """A runtime that can leave the services of a gang running while it stops the other gang roles."""

    async def stop_ranks(
        self, attempt: AttemptId, ranks: Sequence[int], grace_ms: int, reason: str, project: str = ""
    ) -> None:
        """Stop these replicas as `SupportsProjectStop.stop` does. A call of `stop` for the whole gang follows."""
        ...
