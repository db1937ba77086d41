"""The HTTP route through which a replica's sidecar sends its log."""

from __future__ import annotations

from typing import Any, cast

from msgspec.structs import replace

from ffd.api.http.route import PREFIX, Call, Route
from ffd.plugins.interfaces.log_batches import LogBatch, LogReceipt


async def append_log(call: Call) -> LogReceipt:
    receipt = await call.access.engine.receive_log(call.access.attempt, call.body)
    fitting_bytes = call.access.limits.message_bytes // 2  # Base64 and the other fields need room too.
    return replace(receipt, max_bytes=min(receipt.max_bytes, fitting_bytes))


LOG_ROUTE = Route(
    "POST",
    PREFIX + "/task/log",
    "append_log",
    "Add output to the log of a pod",
    append_log,
    LogReceipt,
    body=cast(Any, LogBatch),
)
