"""The operation behind `ffd stack`, for both gRPC and HTTP."""

import msgspec

from ffd.api.access import Access
from ffd.api.operations.running_replicas import find_running
from ffd.api.operations.stack_capture import capture
from ffd.protocol.stack_shapes import StackReport

TIMEOUT_S = 15.0  # below the clients' default timeout


async def stacks(
    access: Access,
    ref: str,
    project: str = "",
    task: str = "",
    item: int = -1,
    attempt: int = 0,
    replica: int = -1,
    role: str = "",
) -> StackReport:
    """Return the stacks of a running task, of one of its gang roles, or of one replica of either.

    See `find_running` for the other arguments.
    """
    running = await find_running(access, ref, project, task, item, attempt)
    replicas = [running.select(role, replica)] if replica >= 0 else running.ranks_of(role)
    runtime = access.engine.exec_runtime()
    detail = f"task={running.attempt.task} item={running.attempt.item} attempt={running.attempt.attempt}"
    await access.write({}, project=running.project, target=running.handle, detail=detail)
    roles = tuple(each.name for each in running.roles for _ in each.ranks)
    groups = await capture(runtime, running.attempt, replicas, TIMEOUT_S, roles=roles)
    kept, room_bytes = [], access.limits.reply_bytes - len(msgspec.json.encode(running.nodes + roles))
    for group in groups:
        if (size_bytes := len(msgspec.json.encode(group))) <= room_bytes:
            kept.append(group)
            room_bytes -= size_bytes
    return StackReport(
        ref=running.ref,
        attempt=running.attempt.attempt,
        nodes=running.nodes,
        groups=tuple(kept),
        omitted_count=len(groups) - len(kept),
        roles=roles,
    )
