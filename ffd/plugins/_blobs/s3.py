"""A blob store in a bucket of Amazon's object storage, or of a compatible server."""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import AsyncIterable, AsyncIterator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

import obstore
from obstore.exceptions import BaseError, GenericError, PermissionDeniedError, UnauthenticatedError
from obstore.store import S3Store

from ffd.errors import FfdError, PluginError, Refusal, Unavailable, WrongSettings
from ffd.plugins._blobs.settings import BlobSettings
from ffd.plugins._blobs.signed_uploads import SignedUpload, Verdict, bind, probe
from ffd.plugins._interfaces.blob_store import BlobInfo, check_key, missing_object

PART_BYTES = 5 << 20  # the smallest part that a multipart upload may have
RETRIES: Any = {"max_retries": 3, "retry_timeout": timedelta(seconds=30)}  # callers retry longer outages
_VERDICT_S, _UNCLEAR_S = 3_600.0, 60.0  # how long the result of a probe is kept, and that of one that failed
_FULL = re.compile(r"QuotaExceeded|StorageFull|507 Insufficient Storage")
_REJECTED = re.compile(r"status code: (400|401|403|404)")


class S3BlobStore:
    """A `BlobStore` below the bucket and prefix in `settings.url`."""

    def __init__(self, settings: BlobSettings) -> None:
        self._url = settings.url
        bucket, _, prefix = settings.url.removeprefix("s3://").rstrip("/").partition("/")
        self._bucket, self._prefix = bucket, prefix and f"{prefix}/"
        self._secret = settings.secret_access_key or os.environ.get("AWS_SECRET_ACCESS_KEY", "")
        self._verdict, self._probe_at_s = Verdict("the server has not been probed"), -float("inf")
        self._probing, self._has_quota = asyncio.Lock(), bool(settings.project_bytes)
        names = ("endpoint", "region", "access_key_id", "secret_access_key")
        config: Any = {name: getattr(settings, name) for name in names if getattr(settings, name)}
        options: Any = {"allow_http": True} if settings.endpoint.startswith("http://") else None
        try:
            self._store = S3Store(bucket, config=config, client_options=options, retry_config=RETRIES)
        except BaseError as error:
            raise WrongSettings(f"cannot use {self._url}: {_reason(error)}", field="blobs.url") from None

    async def put(self, key: str, data: bytes | AsyncIterable[bytes]) -> None:
        path = self._path(key)
        if not isinstance(data, bytes):
            pieces, start = aiter(data), bytearray()
            async for piece in pieces:
                start += piece
                if len(start) > PART_BYTES:
                    await self._put_parts(path, bytes(start), pieces)
                    return
            data = bytes(start)
        with self._errors():
            await obstore.put_async(self._store, path, data, use_multipart=False)

    async def _put_parts(self, path: str, start: bytes, rest: AsyncIterator[bytes]) -> None:
        """Upload a stream in parts. If the stream raises an exception, obstore aborts the upload."""
        failures: list[BaseException] = []

        async def pieces() -> AsyncIterator[bytes]:
            yield start
            try:
                async for piece in rest:
                    yield piece
            except Exception as error:
                failures.append(error)
                raise

        try:
            with self._errors():
                await obstore.put_async(self._store, path, pieces(), chunk_size=PART_BYTES, max_concurrency=1)
        finally:
            if failures:  # report the stream's own error, which obstore may have wrapped
                raise failures[0]

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        path = self._path(key)
        if end is None or start < end:
            options: Any = {"range": (start, end)} if end is not None else {"range": {"offset": start}} if start else {}
            with self._errors():
                try:
                    response = await obstore.get_async(self._store, path, options=options)
                    return bytes(await response.bytes_async())
                except FileNotFoundError:
                    raise missing_object(key) from None
                except GenericError:  # servers reject a range that starts at or after the end
                    info = await self.head(key) if options else None
                    if info is None or start < info.size:
                        raise
        elif await self.head(key) is None:
            raise missing_object(key)
        return b""

    async def head(self, key: str) -> BlobInfo | None:
        with self._errors(), suppress(FileNotFoundError):
            return self._info(await obstore.head_async(self._store, self._path(key)))
        return None

    async def list(self, prefix: str) -> AsyncIterator[BlobInfo]:
        pages = obstore.list(self._store, self._path(prefix.removesuffix("/")), chunk_size=1_000)
        while True:
            with self._errors():
                page = await anext(pages, None)
            if page is None:
                return
            for entry in page:
                yield self._info(entry)

    async def delete(self, key: str) -> None:
        with self._errors(), suppress(FileNotFoundError):
            await obstore.delete_async(self._store, self._path(key))

    async def presigned_url(self, key: str, life_s: float) -> str:
        with self._errors():
            return await obstore.sign_async(self._store, "GET", self._path(key), timedelta(seconds=life_s))

    async def sign_downloads(self, keys: Sequence[str], life_s: float) -> Sequence[str]:
        with self._errors():
            paths = [self._path(key) for key in keys]
            return await obstore.sign_async(self._store, "GET", paths, timedelta(seconds=life_s))

    async def direct_upload_problem(self) -> str:
        if not self._secret:
            return "the daemon has no secret key to sign upload URLs with"
        if os.environ.get("AWS_SERVER_SIDE_ENCRYPTION"):
            return "direct uploads would not be encrypted as AWS_SERVER_SIDE_ENCRYPTION says"
        async with self._probing:
            if time.monotonic() >= self._probe_at_s:
                root = f"{self._bucket}/{self._prefix}"
                try:
                    self._verdict, keep_s = await probe(self, root, self._sign, self._has_quota), _VERDICT_S
                except FfdError as error:
                    self._verdict, keep_s = Verdict(f"the server cannot be probed: {error.message}"), _UNCLEAR_S
                self._probe_at_s = time.monotonic() + keep_s
        return self._verdict.problem

    async def sign_uploads(self, contents: Mapping[str, tuple[str, int]], life_s: float) -> dict[str, SignedUpload]:
        verdict = self._verdict
        if verdict.problem:
            raise Unavailable(f"uploads cannot go directly to the blob store: {verdict.problem}")
        with self._errors():
            paths = [self._path(key) for key in contents]
            urls = await obstore.sign_async(self._store, "PUT", paths, timedelta(seconds=life_s))
        signed = zip(contents.items(), urls, strict=True)
        return {key: bind(url, self._secret, digest, size, verdict.headers) for (key, (digest, size)), url in signed}

    async def _sign(self, key: str, digest: str, size: int, headers: Mapping[str, str]) -> SignedUpload:
        with self._errors():
            url = await obstore.sign_async(self._store, "PUT", self._path(key), timedelta(minutes=5))
        return bind(url, self._secret, digest, size, headers)

    def _path(self, key: str) -> str:
        return self._prefix + check_key(key)

    def _info(self, entry: Any) -> BlobInfo:
        modified_at_ms = int(entry["last_modified"].timestamp() * 1000)
        return BlobInfo(entry["path"].removeprefix(self._prefix), entry["size"], modified_at_ms)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Translate obstore's exceptions into those of the port."""
        try:
            yield
        except (BaseError, OSError) as error:
            reason = _reason(error)
            if _FULL.search(str(error)):
                raise Refusal(f"the blob store {self._url} is full", code="storage_full") from None
            is_rejected = isinstance(error, PermissionDeniedError | UnauthenticatedError | FileNotFoundError)
            if is_rejected or _REJECTED.search(reason):
                hint = "check the bucket, region and credentials in the [blobs] settings"
                raise PluginError(f"the blob store {self._url} rejected a request: {reason}", hint=hint) from None
            raise Unavailable(f"the blob store {self._url} is unavailable: {reason}") from None


def _reason(error: Exception) -> str:
    """Return the first line of an error, without the debug output that obstore appends."""
    return str(error).partition("\n")[0][:400]
