"""The optional runtime feature of a runtime that borrows its nodes from a batch system."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from ffd.core.effects import Waiting
from ffd.core.reports import _BatchPoolsReported
from ffd.plugins._interfaces.optional import supports
from ffd.plugins.ports import Runtime


class SupportsBatchSystem(Protocol):
    def batch_pools(self) -> _BatchPoolsReported:
        """Return the pools, which the core must know before it accepts a workflow. `watch` reports later changes."""

    def attach(self, task_address: str, current_demand: Callable[[], tuple[Waiting, ...]]) -> None:
        """Learn where the daemon listens for tasks, and how to get the demand without the delay of `demand`."""


def batch_system_of(runtime: Runtime) -> SupportsBatchSystem | None:
    return runtime if supports(runtime, SupportsBatchSystem) else None
