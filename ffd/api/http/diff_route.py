"""The HTTP route that compares two runs."""

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Scope
from ffd.api.operations import diff
from ffd.protocol.diff_shapes import RunDiff


async def read_diff(call: Call) -> RunDiff:
    return await diff.compare(call.access, call.server.diffs, call.path["id"], call.path["other"], call.query.project)


DIFF_ROUTE = Route(
    "GET", PREFIX + "/workflows/{id}/diff/{other}", "diff", "List what differs between two runs",
    read_diff, RunDiff, Scope,
)  # fmt: skip
