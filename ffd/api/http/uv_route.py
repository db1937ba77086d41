"""The HTTP route that gives the daemon's uv to a task whose image has none, as a blob of the task's project."""

import hashlib
import os
from collections.abc import AsyncIterator
from functools import cache

import anyio
import anyio.to_thread
import msgspec

from ffd.api.engine import ProjectBlobs
from ffd.api.http.route import PREFIX, Call, Route
from ffd.core.quota.teams import team_of
from ffd.errors import Refusal
from ffd.plugins.support.python_envs import uv_program

PIECE_BYTES = 1 << 20


class UvBlob(msgspec.Struct, frozen=True):
    """The blob that holds the uv executable."""

    digest: str


async def provide_uv(call: Call) -> UvBlob:
    project, blobs = await call.access.engine.project_of(call.access.attempt), call.access.engine.project_blobs()
    path, size, digest = await anyio.to_thread.run_sync(_locate)
    if not await _has(blobs, project, digest):
        async with call.server.uploads.slot(team_of(project)):
            if not await _has(blobs, project, digest):  # another task may have stored it during the wait
                await blobs.write(project, digest, size, _pieces(path))
    return UvBlob(digest)


def _locate() -> tuple[str, int, str]:
    """Return the path, size and digest of uv, which may have been upgraded since the daemon started."""
    try:
        path = uv_program()
        status = os.stat(path)
        return path, status.st_size, _digest(path, status.st_mtime_ns)
    except OSError:
        hint = "install uv in the task's image, or ask the operator to reinstall ffd"
        raise Refusal("the daemon cannot read its uv executable", code="unsupported", hint=hint) from None


@cache
def _digest(path: str, modified_at_ns: int) -> str:
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


async def _has(blobs: ProjectBlobs, project: str, digest: str) -> bool:
    try:
        await blobs.require(project, digest)
    except Refusal as error:
        if error.code != "not_found":
            raise
        return False
    return True


async def _pieces(path: str) -> AsyncIterator[bytes]:
    async with await anyio.open_file(path, "rb") as file:
        while piece := await file.read(PIECE_BYTES):
            yield piece


UV_ROUTE = Route(
    "POST",
    PREFIX + "/task/uv",
    "provide_uv",
    "Store uv as a blob of the task's project",
    provide_uv,
    UvBlob,
    waits=True,
)
