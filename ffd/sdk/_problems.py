"""Decode the daemon's error responses, for all of the SDK's clients."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ffd.errors import FfdError
from ffd.sdk.retry_after import rate_limit_error
from ffd.sdk.target import Target


def parse_problem(status: int, body: bytes) -> dict[str, Any]:
    """Parse the RFC 9457 problem details of an HTTP response. A proxy's error page gets generic values."""
    problem = {"code": "unavailable", "detail": f"HTTP status {status}", "hint": "", "field": ""}
    with suppress(ValueError):
        if isinstance(fields := json.loads(body), dict):
            problem.update(fields)
    return problem


def error_of(target: Target, problem: Mapping[str, Any], is_client_error: bool) -> FfdError:
    """Return the exception for an error response, and redirect `target` if the response names the leader.

    `is_client_error` is true if the HTTP or gRPC status indicates that a retry would not help.
    """
    is_final = is_client_error or problem["code"] == "unsupported"
    return rate_limit_error(problem) or target.fault(
        is_final, problem["code"], problem["detail"], problem["hint"], problem["field"]
    )
