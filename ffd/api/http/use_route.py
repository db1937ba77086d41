"""The HTTP route through which a replica reports its GPU, CPU and memory use. A sidecar sends that with its log."""

from typing import Any, cast

import msgspec

from ffd.api.http.route import PREFIX, Call, Route
from ffd.plugins.interfaces.use_samples import Amount, UseSample


class UseReport(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """What the replica `rank` has used since its last report."""

    rank: Amount = 0
    use: UseSample


class UseReceipt(msgspec.Struct, frozen=True):
    """How long to wait before the next report."""

    wait_ms: int


async def report_use(call: Call) -> UseReceipt:
    return UseReceipt(await call.access.engine.report_use(call.access.attempt, call.body.rank, call.body.use))


USE_ROUTE = Route(
    "POST",
    PREFIX + "/task/use",
    "progress",
    "Report the GPU, CPU and memory use of a replica",
    report_use,
    UseReceipt,
    body=cast(Any, UseReport),
)
