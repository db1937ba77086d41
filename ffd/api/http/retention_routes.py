"""The HTTP routes that keep and delete runs."""

from ffd.api.http.route import PREFIX, Call, Route
from ffd.api.http.schemas import Body, Int, Scope
from ffd.api.operations import retention
from ffd.core.commands import Done
from ffd.protocol.removal_shapes import FileRemoval, Removal


class TtlBody(Body):
    """How long to keep a run after its end: a duration such as `90d`, or `never`."""

    ttl: str


class RemoveBody(Body):
    """The options for deleting a run.

    Attributes:
        dry_run: Only check the request, and report what would stay.
        if_round: If not 0, refuse unless the run's `round` has this value. The round starts at 1, and increases
            each time the run is retried after its end.
    """

    dry_run: bool = False
    if_round: Int = 0


class RemoveFilesBody(Body):
    """The items whose files are deleted.

    Attributes:
        items: Their indexes. A task without a fan-out has only item 0.
        dry_run: Only check the request, and report what would be deleted.
        if_round: If not 0, refuse unless the run's `round` has this value.
    """

    task: str
    items: list[Int]
    dry_run: bool = False
    if_round: Int = 0


async def set_ttl(call: Call) -> Done:
    return await retention.set_ttl(call.access, call.path["id"], call.query.project, call.key, call.body.ttl)


async def remove(call: Call) -> Removal:
    return await retention.remove(
        call.access, call.path["id"], call.query.project, dry_run=call.body.dry_run, if_round=call.body.if_round
    )


async def remove_files(call: Call) -> FileRemoval:
    body = call.body
    ref = call.path["id"]
    return await retention.remove_files(
        call.access, ref, call.query.project, body.task, body.items, dry_run=body.dry_run, if_round=body.if_round
    )


RETENTION_ROUTES: tuple[Route, ...] = (
    Route(
        "POST", PREFIX + "/workflows/{id}:ttl", "set_ttl", "Set how long a workflow is kept after its end", set_ttl,
        Done, Scope, TtlBody,
    ),
    Route(
        "POST", PREFIX + "/workflows/{id}:remove", "remove", "Delete a finished workflow and its files", remove,
        Removal, Scope, RemoveBody, waits=True,
    ),
    Route(
        "POST", PREFIX + "/workflows/{id}:remove-files", "remove", "Delete the files of some items of a workflow",
        remove_files, FileRemoval, Scope, RemoveFilesBody, waits=True,
    ),
)  # fmt: skip
