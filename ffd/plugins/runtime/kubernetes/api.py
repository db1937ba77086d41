"""Calls to the API server, over aiohttp, with a limit on everything: time, calls at once, tries.

    call      one request, one answer. A server that is busy (429) is asked again when it says; one that does not take
              our token (401) once more, with a fresh one
    stream    an answer without an end: a watch, a followed log

Refused: the server understood and said no. Unavailable: nobody knows; every call of ours may be repeated. Never here:
what is asked for.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import aiohttp
import msgspec

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.kubeconfig import Access

T = TypeVar("T")

CALL_S = 30.0
CONNECT_S = 10.0
IDLE_S = 75.0  # a connection is kept for so long: a new one costs more than a call, and the server closes it after 90 s
CALLS_COUNT = 32  # at once; others wait for their turn
TRIES_COUNT = 4  # for a server that is busy
RETRY_AFTER_S, RETRY_AFTER_MOST_S = 1.0, 30.0
SAID_CHARS = 1_000
AHEAD_BYTES = 1 << 20  # of a stream: the server need not wait for a reader who is slow for a moment


class Status(msgspec.Struct, frozen=True):
    """How the API server says no."""

    message: str = ""
    reason: str = ""


class Refused(Exception):
    """`status` is the HTTP status, `reason` a word such as AlreadyExists, `message` the server's sentence."""

    def __init__(self, status: int, reason: str, message: str) -> None:
        super().__init__(f"{status} {reason}: {message}")
        self.status = status
        self.reason = reason
        self.message = message


class Api:
    """One API server. Open it in the event loop that uses it."""

    def __init__(self, access: Access) -> None:
        self._access = access
        self._turns = asyncio.Semaphore(CALLS_COUNT)
        connector = aiohttp.TCPConnector(ssl=access.tls or True, limit=0, keepalive_timeout=IDLE_S)
        timeout = aiohttp.ClientTimeout(total=CALL_S, sock_connect=CONNECT_S)
        self._http = aiohttp.ClientSession(access.server, connector=connector, timeout=timeout)

    async def close(self) -> None:
        await self._http.close()

    async def call(
        self, method: str, path: str, kind: type[T], body: Any = None, content_type: str = "application/json"
    ) -> T:
        """The answer's fields that `kind` has."""
        data = None if body is None else msgspec.json.encode(body)
        async with self._turns:
            for number in range(TRIES_COUNT):
                status, answer, wait_s = await self._once(method, path, data, content_type)
                if status == 429:
                    await asyncio.sleep(wait_s)
                elif status == 401 and number == 0:
                    await self._access.renew()
                else:
                    break
        if status < 300:
            return msgspec.json.decode(answer, type=kind)
        raise _no(status, answer)

    async def _once(self, method: str, path: str, data: bytes | None, content_type: str) -> tuple[int, bytes, float]:
        headers = {"Content-Type": content_type, **await self._headers()}
        try:
            async with self._http.request(
                method, path, data=data, headers=headers, proxy=self._access.proxy or None
            ) as answer:
                return answer.status, await answer.read(), _retry_after_s(answer.headers.get("Retry-After", ""))
        except (aiohttp.ClientError, TimeoutError) as error:
            raise _away(error) from None

    async def _headers(self) -> dict[str, str]:
        authorization = await self._access.authorization()
        return {"Authorization": authorization} if authorization else {}

    @asynccontextmanager
    async def stream(self, path: str, params: dict[str, str], silence_s: float) -> AsyncIterator[AsyncIterator[bytes]]:
        """Pieces as they come. Unavailable when none came for so long, or the connection broke."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=silence_s or None)
        try:
            async with self._http.get(
                path,
                params=params,
                headers=await self._headers(),
                timeout=timeout,
                proxy=self._access.proxy or None,
                read_bufsize=AHEAD_BYTES,
            ) as answer:
                if answer.status == 401:  # a call finds out what is wrong
                    await self._access.renew()
                    raise Unavailable("the token for the Kubernetes API server has expired")
                if answer.status >= 300:
                    raise _no(answer.status, await answer.read())
                yield answer.content.iter_any()
        except (aiohttp.ClientError, TimeoutError) as error:
            raise _away(error) from None


def _away(error: Exception) -> Unavailable:
    return Unavailable(f"the Kubernetes API server does not answer: {str(error) or type(error).__name__}")


def _retry_after_s(text: str) -> float:
    return min(float(text), RETRY_AFTER_MOST_S) if text.isdecimal() else RETRY_AFTER_S


def _no(status: int, answer: bytes) -> Exception:
    """What an answer of 300 and more means. Its body is a Status, or a plain sentence."""
    try:
        told = msgspec.json.decode(answer, type=Status)
    except msgspec.DecodeError:
        told = Status(answer.decode(errors="replace").strip())
    message = told.message[:SAID_CHARS]
    if status == 401:
        return PluginError(
            "the Kubernetes API server does not know who we are",
            hint="kubernetes.kubeconfig names the user; its certificate or token may have expired",
        )
    if status == 429 or status >= 500:
        return Unavailable(f"the Kubernetes API server says {status}: {message}")
    return Refused(status, told.reason, message)
