"""Honor the delay that the daemon or a proxy asks for when a client exceeds a rate limit."""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import Any

from ffd.errors import Unavailable


class RateLimited(Unavailable):
    """The daemon rejected a request before executing it. Unlike in an outage, the connection remains usable."""


def rate_limit_error(problem: Mapping[str, Any]) -> RateLimited | None:
    """Return the error for an HTTP error response that reports a rate limit, or None for any other response."""
    if problem["code"] != "unavailable" or not problem.get("retry_after_ms"):
        return None
    error = RateLimited(problem["detail"], hint=problem["hint"], field=problem["field"])
    error.retry_after_ms = problem["retry_after_ms"]
    return error


def delay_after(error: BaseException, backoff_s: float) -> float:
    """Return how long to wait before a retry. The jitter keeps rejected requests from returning all at once."""
    asked_ms = error.retry_after_ms if isinstance(error, Unavailable) else 0
    return max(backoff_s, asked_ms / 1000 * random.uniform(1, 1.25))
