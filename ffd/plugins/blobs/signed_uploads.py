"""Presigned upload URLs that accept only one content, and the probe that finds out whether a server enforces that.

obstore signs only the host, so its upload URL accepts any bytes. `bind` signs it again (AWS Signature Version 4) with
the content's length and SHA-256 as headers. Compatible servers differ in what they do with those headers, and some
ignore the checksum. The daemon therefore hands out upload URLs only after the server has refused each of `MISUSES`,
and also each of `SIZE_MISUSES` if projects have a quota. With `blobs.unchecked_uploads`, the server only has to refuse
`COPY_MISUSE`, which could read another project's objects.
"""

import asyncio
import base64
import hashlib
import hmac
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import NamedTuple
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import aiohttp
from yarl import URL

from ffd.errors import Unavailable
from ffd.plugins.interfaces.blob_store import BlobStore
from ffd.portable.tls import default_context

CHECKSUM = "x-amz-checksum-sha256"
# Some servers obey an unsigned header that turns an upload into a copy of any object. A signed condition that no object
# meets makes that copy fail. It is added only where needed, because it has no defined meaning in an upload.
NO_COPY = {"x-amz-copy-source-if-match": '"never"'}
# With the value "true", MinIO unpacks an archive to any keys. An unchecked upload therefore signs this value.
NO_UNPACKING = {"x-amz-meta-snowball-auto-extract": "false"}
PROBE_S = 20.0  # the timeout of each request
_RIGHT, _WRONG = b"the signed content", b"some other content"  # equally long


class SignedUpload(NamedTuple):
    """A URL for a PUT request, and the headers to send beside `Content-Length`."""

    url: str
    headers: dict[str, str]


class Misuse(NamedTuple):
    """A request that differs from the one that was signed.

    Attributes:
        problem: Completes "the server ..." if the request stores anything.
        headers: Replace the signed ones, and None removes one. `{source}` is the path of another object.
    """

    problem: str
    body: bytes = _RIGHT
    signed_size: int = len(_RIGHT)
    headers: Mapping[str, str | None] = {}


def _checksum(digest: str) -> str:
    return base64.b64encode(bytes.fromhex(digest)).decode()


_WRONG_CHECKSUM = _checksum(hashlib.sha256(_WRONG).hexdigest())
_WRONG_WITH_TRAILER = b"%x\r\n%s\r\n0\r\n%s\r\n\r\n" % (len(_WRONG), _WRONG, f"{CHECKSUM}:{_WRONG_CHECKSUM}".encode())
_TRAILER_HEADERS = {
    "content-encoding": "aws-chunked",
    "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
    "x-amz-decoded-content-length": str(len(_WRONG)),
    "x-amz-trailer": CHECKSUM,
}
COPY_MISUSE = Misuse("lets an upload URL copy other objects", headers={"x-amz-copy-source": "{source}"})
MISUSES = (
    Misuse("does not verify SHA-256 checksums", _WRONG),
    Misuse("does not require the signed checksum", _WRONG, headers={CHECKSUM: None}),
    Misuse("accepts another checksum", _WRONG, headers={CHECKSUM: _WRONG_CHECKSUM}),
    Misuse("lets an unsigned header replace the checksum", _WRONG, headers={"x-amz-trailer": CHECKSUM}),
    Misuse("lets a trailer replace the checksum", _WRONG_WITH_TRAILER, len(_WRONG_WITH_TRAILER), _TRAILER_HEADERS),
    Misuse("accepts unsigned metadata", headers={"x-amz-meta-unsigned": "1"}),  # which may ask to unpack an archive
    COPY_MISUSE,
)
_CHUNKED = b"%x\r\n%s\r\n0\r\n\r\n" % (len(_RIGHT), _RIGHT)
_FRAMING = (("Content-Length", str(len(_CHUNKED))), ("Transfer-Encoding", "chunked"))  # their order can matter
# These store the right content under a wrong size, which is the size that the quota has reserved.
SIZE_MISUSES = (
    Misuse("does not enforce the signed length, which blobs.project_bytes needs", signed_size=1),
    *(
        Misuse("lets chunked encoding replace the signed length, which blobs.project_bytes needs", _CHUNKED,
               len(_CHUNKED), dict(headers))
        for headers in (_FRAMING, _FRAMING[::-1])
    ),
)  # fmt: skip

Sign = Callable[[str, str, int, Mapping[str, str]], Awaitable[SignedUpload]]  # key, digest, size, further headers


class Verdict(NamedTuple):
    """The result of a probe: why uploads cannot go directly to the server, or else the further headers to sign."""

    problem: str
    headers: Mapping[str, str] = {}


def with_key(url: str, key_id: str, token: str) -> str:
    """Make a presigned URL name another temporary key, if one is given. `bind` must then sign it with that key."""
    if not key_id:
        return url
    parts = urlsplit(url)
    fields = dict(parse_qsl(parts.query))
    fields["X-Amz-Credential"] = "/".join((key_id, *fields["X-Amz-Credential"].split("/")[-4:]))
    fields["X-Amz-Security-Token"] = token
    return parts._replace(query=urlencode(fields)).geturl()


def bind(url: str, secret: str, digest: str, size: int, further: Mapping[str, str]) -> SignedUpload:
    """Sign a presigned PUT URL again, so that it is valid only for content of this size and SHA-256 digest, if any."""
    parts, headers = urlsplit(url), {CHECKSUM: _checksum(digest), **further} if digest else {**NO_UNPACKING, **further}
    signed = dict(sorted({"host": parts.netloc, "content-length": str(size), **headers}.items()))
    fields = {name: value for name, value in parse_qsl(parts.query) if name != "X-Amz-Signature"}
    fields["X-Amz-SignedHeaders"] = names = ";".join(signed)
    query = urlencode(sorted(fields.items()), quote_via=quote)
    lines = "".join(f"{name}:{value}\n" for name, value in signed.items())
    request = "\n".join(("PUT", parts.path, query, lines, names, "UNSIGNED-PAYLOAD"))
    scope = fields["X-Amz-Credential"].split("/")[-4:]  # date, region, service and a constant
    text = (fields["X-Amz-Algorithm"], fields["X-Amz-Date"], "/".join(scope), _hex_digest(request.encode()))
    signature = f"AWS4{secret}".encode()
    for step in (*scope, "\n".join(text)):
        signature = hmac.digest(signature, step.encode(), "sha256")
    return SignedUpload(parts._replace(query=f"{query}&X-Amz-Signature={signature.hex()}").geturl(), headers)


async def probe(
    store: BlobStore, root: str, sign: Sign, has_quota: bool, only: Sequence[Misuse] | None = None
) -> Verdict:
    """Try a correct upload and each misuse, on temporary objects. `root` is the `BUCKET/PREFIX/` of the store's keys.

    `only` replaces the misuses. Raises `Unavailable` if the server gives no clear answer.
    """
    name = f"probe/{secrets.token_hex(8)}"
    source, target = f"{name}-source", f"{name}-target"
    misuses = only
    if misuses is None:
        size_misuses = SIZE_MISUSES if has_quota else ()
        misuses = (*MISUSES, *size_misuses)

    async def is_stored(misuse: Misuse, further: Mapping[str, str]) -> bool:
        upload = await sign(target, _hex_digest(_RIGHT), misuse.signed_size, further)
        changed = {**upload.headers, **misuse.headers}
        headers = {key: value.format(source=quote(root + source)) for key, value in changed.items() if value}
        await _put(upload.url, headers, misuse.body)
        if await store.head(target) is None:
            return False
        await store.delete(target)
        return True

    async def find_problem(further: Mapping[str, str]) -> str:
        if not await is_stored(Misuse(""), further):
            return "rejects presigned uploads with a checksum" if only is None else "rejects presigned uploads"
        for misuse in misuses:
            if await is_stored(misuse, further):
                return misuse.problem
        return ""

    await store.put(source, _WRONG)
    try:
        problem = await find_problem({})
        if problem == COPY_MISUSE.problem and not (problem := await find_problem(NO_COPY)):
            return Verdict("", NO_COPY)
        return Verdict(problem and f"the server {problem}")
    finally:
        await store.delete(source)


async def _put(url: str, headers: Mapping[str, str], body: bytes) -> None:
    """Send an upload, and return once the server has accepted or refused it."""
    tls = await asyncio.to_thread(default_context)
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(PROBE_S)) as session,
            session.put(URL(url, encoded=True), data=body, headers=headers, allow_redirects=False, ssl=tls) as response,
        ):
            await response.read()
    except (aiohttp.ClientError, OSError) as error:  # Its text may quote the signed URL.
        raise Unavailable(f"a test upload failed with {type(error).__name__}") from None
    if response.status in (408, 429) or (response.status >= 500 and response.status != 501):
        raise Unavailable(f"a test upload failed with the status {response.status}")


def _hex_digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
