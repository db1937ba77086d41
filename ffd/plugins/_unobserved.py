"""Ask a runtime whether it can see an attempt's activity. Only the Kubernetes runtime can lose sight of it."""

from __future__ import annotations

from typing import Protocol

from ffd.core.model import AttemptId
from ffd.plugins.optional import _supports
from ffd.plugins.ports import Runtime


class SupportsUnobserved(Protocol):
    def is_unobserved(self, attempt: AttemptId) -> bool:
        """Return whether an outage keeps the runtime from reading the attempt's logs."""


def is_unobserved(runtime: Runtime | None, attempt: AttemptId) -> bool:
    return _supports(runtime, SupportsUnobserved) and runtime.is_unobserved(attempt)
