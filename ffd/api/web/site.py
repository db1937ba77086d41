"""Serve the files in `static/` at /ui/. They contain no data, so anyone who can connect may read them."""

import asyncio
import gzip
import hashlib
import re
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from aiohttp import web

from ffd.errors import FfdError
from ffd.portable import oauth

STATIC_DIR = Path(__file__).with_name("static")
CONTENT_TYPES = {
    ".html": "text/html; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".svg": "image/svg+xml",
}
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'; "
    "connect-src 'self'"
)
HEADERS = {
    "Cache-Control": "no-cache",  # The browser checks the ETag on each visit, so it notices an upgrade.
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "Server": "ffd",
    "Vary": "Accept-Encoding",
    "X-Content-Type-Options": "nosniff",
}
DISCOVERY_WAIT_S, DISCOVERY_RETRY_S = 0.5, 30.0
_ACCEPTS_GZIP = re.compile(r"\bgzip\b(?!\s*;\s*q=0(\.0*)?\s*(,|$))")
_ORIGIN = re.compile(r"https?://[A-Za-z0-9.-]+(:[0-9]+)?")


class _File(NamedTuple):
    content_type: str
    plain: bytes
    compressed: bytes
    digest: str


@cache
def _files() -> dict[str, _File]:
    """Read all files at once, so that a running daemon never mixes those of two versions."""
    files = {}
    for path in STATIC_DIR.rglob("*"):
        if path.suffix in CONTENT_TYPES:
            data = path.read_bytes()
            file = _File(CONTENT_TYPES[path.suffix], data, gzip.compress(data), hashlib.sha256(data).hexdigest()[:32])
            files[path.relative_to(STATIC_DIR).as_posix()] = file
    return files


def is_site_path(path: str) -> bool:
    return path in ("/", "/ui") or path.startswith("/ui/")


class Site:
    """The routes of the static files. `issuers` are the `[[oidc.issuers]]` at which users can sign in."""

    def __init__(self, issuers: Sequence[Any] = ()) -> None:
        self._providers = [_Provider(issuer.issuer, issuer.ca_file) for issuer in issuers]

    def add_routes(self, router: web.UrlDispatcher) -> None:
        router.add_get("/", self._redirect)
        router.add_get("/ui", self._redirect)
        router.add_get("/ui/{name:.*}", self._file)

    async def _redirect(self, request: web.Request) -> web.Response:
        return web.Response(status=302, headers={**HEADERS, "Location": "ui/"})  # relative, for a path prefix

    async def _file(self, request: web.Request) -> web.Response:
        name = request.match_info["name"] or "index.html"
        file = _files().get(name)
        if file is None:
            raise web.HTTPNotFound
        origins = await asyncio.gather(*(each.origins() for each in self._providers if name == "index.html"))
        policy = " ".join([POLICY, *sorted(set().union(*origins))])
        headers = {**HEADERS, "Content-Security-Policy": policy, "ETag": f'W/"{file.digest}"'}
        if any(tag.value == file.digest for tag in request.if_none_match or ()):
            return web.Response(status=304, headers=headers)
        headers["Content-Type"] = file.content_type
        if _ACCEPTS_GZIP.search(request.headers.get("Accept-Encoding", "")):
            return web.Response(body=file.compressed, headers={**headers, "Content-Encoding": "gzip"})
        return web.Response(body=file.plain, headers=headers)


class _Provider:
    """The origins that a page must reach to sign in at one provider, whose endpoints may be on other hosts."""

    def __init__(self, issuer: str, ca_file: str) -> None:
        self._issuer = issuer
        self._ca_file = ca_file
        self._urls = [issuer]
        self._discovery: asyncio.Future[None] | None = None
        self._retry_at_s = 0.0

    async def origins(self) -> set[str]:
        """Return the origins. A provider that does not answer delays only the pages that start a discovery."""
        if len(self._urls) == 1 and time.monotonic() >= self._retry_at_s:
            self._retry_at_s = time.monotonic() + DISCOVERY_RETRY_S
            self._discovery = asyncio.get_running_loop().run_in_executor(None, self._discover)
            await asyncio.wait([self._discovery], timeout=DISCOVERY_WAIT_S)
        origins = (f"{parts.scheme}://{parts.netloc}" for parts in map(urlsplit, self._urls))
        return set(filter(_ORIGIN.fullmatch, origins))

    def _discover(self) -> None:
        with suppress(FfdError):
            document = oauth.discover(self._issuer, self._ca_file)
            urls = (document.get("token_endpoint"), document.get("revocation_endpoint"))
            self._urls = [self._issuer, *map(str, filter(oauth.is_secure, urls))]
