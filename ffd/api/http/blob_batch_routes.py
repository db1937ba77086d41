"""The HTTP routes that prepare the transfer of many blobs at once, so that the data can bypass the daemon.

Signed URLs are credentials. They appear only in these responses, and never in an error or a log.
"""

from typing import Annotated

import msgspec

from ffd.api.auth.request_context import DEFAULT_PROJECT
from ffd.api.http.route import PREFIX, Call, Reply, Route
from ffd.api.http.schemas import Body, Query
from ffd.errors import Refusal

MAX_BLOBS_COUNT = 256  # in one request
URL_LIFE_S = 900.0  # a client asks again if its URL is refused; the daemon's `blob_grants` must outlast this


class OfBlobs(Query):
    project: str = ""


class OfTemporaryBlob(Query):
    project: str = ""
    key: str = ""  # the blob starts with the SHA-256 of "ffd temporary blob " and this text


class BlobUploadsBody(Body):
    """The size of each blob to upload, by digest, and whether the caller can use presigned URLs."""

    sizes: Annotated[dict[str, Annotated[int, msgspec.Meta(ge=0)]], msgspec.Meta(max_length=MAX_BLOBS_COUNT)] = {}
    direct: bool = True


class BlobDownloadsBody(Body):
    """The digests of the blobs to download."""

    digests: Annotated[list[str], msgspec.Meta(max_length=MAX_BLOBS_COUNT)] = []


class BlobUrl(msgspec.Struct, frozen=True):
    """Where to transfer a blob without a token, and the headers to send. If `url` is empty, use the daemon."""

    url: str
    headers: dict[str, str] = {}


class BlobUrls(msgspec.Struct, frozen=True):
    """The blobs to transfer, by digest."""

    blobs: dict[str, BlobUrl]


async def project_of(call: Call) -> str:
    """Return the project of a request, or raise `Refusal` if the caller may not use it."""
    access, requested = call.access, call.query.project
    if access.principal.attempt is None:
        return access.check_project(requested or DEFAULT_PROJECT)
    project = await access.engine.project_of(access.attempt)
    if requested not in ("", project):
        message = f"a task of project {project} cannot use the blobs of project {requested[:80]!r}"
        raise access.refused(Refusal(message, code="forbidden", field="project"), requested)
    return project


async def plan_uploads(call: Call) -> BlobUrls:
    project, blobs = await project_of(call), call.access.engine.project_blobs()
    missing = await blobs.plan_uploads(project, call.body.sizes, URL_LIFE_S if call.body.direct else 0)
    return BlobUrls({digest: BlobUrl(*upload) for digest, upload in missing.items()})


async def plan_downloads(call: Call) -> BlobUrls:
    project, blobs = await project_of(call), call.access.engine.project_blobs()
    urls = await blobs.plan_downloads(project, call.body.digests, URL_LIFE_S)
    return BlobUrls(dict(zip(call.body.digests, map(BlobUrl, urls), strict=True)))


async def discard(call: Call) -> Reply:
    project, blobs = await project_of(call), call.access.engine.project_blobs()
    await blobs.discard(project, call.path["sha256"], call.query.key)
    return Reply(204)


BLOB_BATCH_ROUTES: tuple[Route, ...] = (
    Route(
        "POST", PREFIX + "/blob-uploads", "write_blob", "Find the missing blobs, and where to upload them",
        plan_uploads, BlobUrls, OfBlobs, body=BlobUploadsBody, waits=True,
    ),
    Route(
        "POST", PREFIX + "/blob-downloads", "read_blob", "Find where to download blobs", plan_downloads, BlobUrls,
        OfBlobs, body=BlobDownloadsBody,
    ),
    Route(
        "DELETE", PREFIX + "/blobs/{sha256}", "write_blob", "Delete a temporary blob", discard, None, OfTemporaryBlob,
        status=204,
    ),
)  # fmt: skip
