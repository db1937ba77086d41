"""Decode the responses of the daemon, and of a proxy in front of it, for all of the SDK's clients."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ffd.errors import FfdError, Unavailable
from ffd.sdk.http.retry_after import rate_limit_error
from ffd.sdk.retry import MAX_DELAY_S
from ffd.sdk.target import Target

# The statuses with which a proxy rejects a request for good, and their error codes. Any other status is retried. That
# includes 404, which some proxies send while the daemon restarts.
PROXY_REFUSALS = {400: "invalid", 401: "unauthenticated", 403: "forbidden", 413: "limit", 414: "limit", 431: "limit"}
PROXY_HINT = "check the proxy in front of the daemon"


def parse_problem(status: int, body: bytes, retry_after: str = "") -> dict[str, Any]:
    """Parse the daemon's RFC 9457 problem details, or derive them from the status of a proxy's error page.

    `retry_after` is the value of the Retry-After header. The daemon's own responses have the delay in their body.
    """
    with suppress(ValueError):
        if isinstance(fields := json.loads(body), dict):
            problem = {"hint": "", "field": "", **fields}
            if all(isinstance(problem.get(name), str) for name in ("code", "detail", "hint", "field")):
                return problem
    return {
        "code": PROXY_REFUSALS.get(status, "unavailable"),
        "detail": f"the proxy responded with HTTP status {status}",
        "hint": PROXY_HINT if status in PROXY_REFUSALS else "",
        "field": "",
        "proxy_delay_ms": int(1000 * min(_delay_s(retry_after), MAX_DELAY_S)),
    }


def parse_success(status: int, body: bytes, fields: tuple[str, ...] = ()) -> Any:
    """Decode a successful response of the daemon: a JSON object that has `fields`, or None for the status 204.

    Raises:
        ValueError: If the response is anything else, such as a proxy's maintenance page or empty 200.
    """
    if status == 204 and not fields:
        return None
    with suppress(ValueError):
        if isinstance(value := json.loads(body), dict) and all(name in value for name in fields):
            return value
    raise ValueError(f"the response with HTTP status {status} is not the daemon's; {PROXY_HINT}")


def _delay_s(retry_after: str) -> float:
    """Convert a Retry-After value, a number of seconds or a date, to a delay. Return 0 if it is invalid or past."""
    from email.utils import mktime_tz, parsedate_tz  # imported lazily to keep `import ffd.sdk` fast

    with suppress(ValueError, OverflowError):
        if retry_after.strip().isdecimal():
            return float(retry_after)
        if date := parsedate_tz(retry_after):
            return max(0.0, mktime_tz(date) - time.time())
    return 0.0


def error_of(target: Target, problem: Mapping[str, Any], is_client_error: bool) -> FfdError:
    """Return the exception for an error response, and redirect `target` if the response names the leader.

    `is_client_error` is true if the HTTP or gRPC status indicates that a retry would not help.
    """
    is_final = is_client_error or problem["code"] == "unsupported"
    error = rate_limit_error(problem) or target.fault(
        is_final, problem["code"], problem["detail"], problem["hint"], problem["field"]
    )
    if isinstance(error, Unavailable) and problem.get("proxy_delay_ms"):
        error.retry_after_ms = problem["proxy_delay_ms"]
    return error
