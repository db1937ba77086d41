"""The export operations, shared by the gRPC and HTTP APIs."""

from functools import partial

from ffd.api.access import Access
from ffd.api.limits import check_name
from ffd.errors import Refusal
from ffd.protocol.export_shapes import SinkStatus


def sinks(access: Access) -> list[SinkStatus]:
    export = access.engine.export()
    return export.statuses() if export is not None else []


async def replay(access: Access, name: str, after: str, since_at_ms: int) -> SinkStatus:
    """Move a sink's cursor, and write the audit entry in the same commit."""
    check_name(name, "name", access.limits)
    export = access.engine.export()
    if export is None:
        hint = "add an [[export.sinks]] table to the daemon's settings"
        raise Refusal("no event sinks are configured", code="not_found", field="name", hint=hint)
    detail = f"after={after}" if after else f"since_at_ms={since_at_ms}"
    return await export.replay(name, after, since_at_ms, partial(access.write, target=name, detail=detail))
