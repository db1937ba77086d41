"""The HTTP routes that upload and download blobs, for users and for running tasks.

The data is streamed between the connection and the blob store, without passing through the controller.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from ffd.api._connections.team_slots import TeamSlots
from ffd.api._submit.submission_compiler import DEFAULT_PROJECT
from ffd.api.http.route import BINARY_TYPE, PREFIX, Call, Route
from ffd.api.http.schemas import Query
from ffd.core.quota.teams import team_of
from ffd.errors import FfdError, Refusal, Unavailable

PIECE_BYTES = 1 << 20  # an upload is passed to the blob store in pieces of about this size
QUEUE_S = 20.0  # how long a transfer waits for its turn before the client is told to retry
STALL_S = 60.0  # how long a client may take to send or receive one piece
URL_LIFE_S = 300.0  # the client follows a redirect at once, and asks again for each retry


class OfDownload(Query):
    project: str = ""
    redirect: bool = True  # whether a task may be redirected to the object store
    complete: bool = False  # whether a manifest counts as missing if one of its chunks is


class OfUpload(Query):
    project: str = ""
    manifest: bool = False  # whether the blob is a manifest, whose chunks must be kept as long as it is


async def download(call: Call, request: web.Request, response: web.StreamResponse) -> None:
    project, digest, blobs = await _project(call), call.path["sha256"], call.access.engine.project_blobs()
    size = await blobs.require(project, digest)
    if call.query.complete:
        await blobs.require_content(project, digest)
    may_redirect = request.method == "GET" and call.access.principal.attempt is not None and call.query.redirect
    if may_redirect and (url := await blobs.presigned_url(project, digest, URL_LIFE_S)):
        response.set_status(307)
        response.headers["Location"], response.content_length = url, 0
        return
    response.content_type, response.content_length = BINARY_TYPE, size
    if request.method == "HEAD":
        return
    async with transfer_slot(call.serving.downloads, team_of(project)):
        try:
            async for piece in blobs.stream(project, digest, size):
                with anyio.fail_after(STALL_S):
                    await response.prepare(request)
                    await response.write(piece)
        except BaseException as error:
            if response.prepared and request.transport is not None:  # too late for an error response
                request.transport.abort()
            if not response.prepared or not isinstance(error, FfdError | OSError):
                raise


async def upload(call: Call, request: web.Request, response: web.StreamResponse) -> None:
    project, digest, blobs = await _project(call), call.path["sha256"], call.access.engine.project_blobs()
    if request.content_length is None or request.headers.get("Content-Encoding", "identity") != "identity":
        raise Refusal("a blob must be sent uncompressed, with a Content-Length header", field="body")
    async with transfer_slot(call.serving.uploads, team_of(project)):
        await blobs.write(project, digest, request.content_length, _pieces(request))
    if call.query.manifest:
        await blobs.mark_manifest(project, digest)
    response.set_status(204)


async def _project(call: Call) -> str:
    """Return the project of a request, or raise `Refusal` if the caller may not use it."""
    access, requested = call.access, call.query.project
    if access.principal.attempt is None:
        return access.check_project(requested or DEFAULT_PROJECT)
    project = await access.engine.project_of(access.attempt)
    if requested not in ("", project):
        message = f"a task of project {project} cannot use the blobs of project {requested[:80]!r}"
        raise access.refused(Refusal(message, code="forbidden", field="project"), requested)
    return project


@asynccontextmanager
async def transfer_slot(transfers: TeamSlots, team: str) -> AsyncIterator[None]:
    """Wait for one of a limited number of slots, which bound the memory that transfers use."""
    with anyio.move_on_after(QUEUE_S) as waiting:
        await transfers.acquire(team)
    if waiting.cancelled_caught:
        raise Unavailable("too many blobs are being transferred")
    try:
        yield
    finally:
        transfers.release(team)


async def _pieces(request: web.Request) -> AsyncIterator[bytes]:
    while not request.content.at_eof():
        piece = bytearray()
        try:
            with anyio.fail_after(STALL_S):
                while len(piece) < PIECE_BYTES and (data := await request.content.readany()):
                    piece += data
        except (OSError, HttpProcessingError):
            raise Unavailable("the upload was interrupted, so nothing was stored") from None
        yield bytes(piece)


PATH = PREFIX + "/blobs/{sha256}"
BLOB_ROUTES: tuple[Route, ...] = (
    Route("GET", PATH, "read_blob", "Download a blob", None, bytes, OfDownload, transfer=download),
    Route("PUT", PATH, "write_blob", "Upload a blob", None, None, OfUpload, status=204, transfer=upload),
)
