"""The HTTP routes that serve artifacts which are not stored as blobs (see `api.operations.artifact_files`)."""

from __future__ import annotations

import anyio
import anyio.to_thread
import msgspec
from aiohttp import web

from ffd.api.http.blob_routes import STALL_S, transfer_slot
from ffd.api.http.route import BINARY_TYPE, PREFIX, Call, Route
from ffd.api.http.schemas import Query
from ffd.api.limits import check_non_negative
from ffd.api.operations.artifact_files import ArtifactFiles, Entry
from ffd.errors import Refusal
from ffd.plugins.support.runtime_history import period_of, read_periods


class OfArtifact(Query):
    project: str = ""
    name: str = ""  # the name of the artifact
    item: int = 0


class OfArtifactFile(OfArtifact):
    path: str = ""  # the file within a directory artifact
    offset: int = 0


class ArtifactListing(msgspec.Struct):
    """The path, kind and size of each file and directory in an artifact. The root has an empty path."""

    entries: list[Entry]


async def list_files(call: Call) -> ArtifactListing:
    return ArtifactListing(await anyio.to_thread.run_sync((await _files(call)).entries))


async def read_file(call: Call, request: web.Request, response: web.StreamResponse) -> None:
    files, offset = await _files(call), check_non_negative(call.query.offset, "offset")
    async with transfer_slot(call.server.downloads, call.access.team):
        data = await anyio.to_thread.run_sync(files.read, call.query.path, offset)
        response.content_type, response.content_length = BINARY_TYPE, len(data)
        if request.method == "GET":
            try:
                with anyio.fail_after(STALL_S):
                    await response.prepare(request)
                    await response.write(data)
            except OSError:  # the client has disconnected or stalled
                if request.transport is not None:
                    request.transport.abort()


async def _files(call: Call) -> ArtifactFiles:
    access, query, task = call.access, call.query, call.path["task"]
    workflow = await access.locate(call.path["id"], query.project)
    pages = await access.items(str(workflow), "", task, check_non_negative(query.item, "item") - 1, 1)
    value = pages[0].outputs.get(query.name) if pages and pages[0].item == query.item else None
    if not isinstance(value, dict) or not isinstance(value.get("uri"), str):
        raise Refusal(f"item {query.item} of task {task} has no artifact {query.name[:80]!r}", code="not_found")
    runs_dir = period_of(await read_periods(access.engine.stored_record), workflow).runs_dir or access.engine.runs_dir
    return await anyio.to_thread.run_sync(ArtifactFiles, runs_dir, workflow, value["uri"])


PATH = PREFIX + "/workflows/{id}/tasks/{task}/artifact"
ARTIFACT_ROUTES: tuple[Route, ...] = (
    Route(
        "GET", PATH + "/files", "read_artifact", "List the files of an artifact that is not stored", list_files,
        ArtifactListing, OfArtifact,
    ),
    Route(
        "GET", PATH + "/content", "read_artifact", "Read up to 4 MiB of an artifact that is not stored", None, bytes,
        OfArtifactFile, transfer=read_file,
    ),
)  # fmt: skip
