"""The HTTP route for the stacks of a running task."""

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Body, Scope
from ffd.api.operations.stacks import stacks
from ffd.protocol.stack_shapes import Number, StackReport


class StacksBody(Body):
    """Which stacks to read. `task` and `item` can be omitted if only one is running.

    Attributes:
        attempt: If set, it must be the current attempt.
        replica: Inspect only this replica.
        role: Inspect only this gang role. `replica` then counts inside it.
    """

    task: str = ""
    item: Number = -1
    attempt: Number = 0
    replica: Number = -1
    role: str = ""


async def read_stacks(call: Call) -> StackReport:
    body = call.body
    return await stacks(
        call.access, call.path["id"], call.query.project, body.task, body.item, body.attempt, body.replica, body.role
    )


STACK_ROUTES: tuple[Route, ...] = (
    Route(
        "POST", PREFIX + "/workflows/{id}:stack", "stack", "Read the Python stacks of a running task", read_stacks,
        StackReport, Scope, StacksBody,
    ),
)  # fmt: skip
