"""A copy of the objects that the API server has under one path, kept by list and watch.

    list  ->  watch from there  ->  (ended, broken, silent) watch again from the last version seen
      ^                                        |
      └────────── version too old (410) ───────┘

The server ends watches as it likes, also in the middle of a burst and without a word: that is no fault. After a new
list each object that is no longer there is told as deleted, since nobody else will say so. Called by `runtime` and
`nodes`. Never here: what a change means.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Callable
from typing import Generic, Protocol, TypeVar
from urllib.parse import urlencode

import msgspec

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.objects import Meta

PAGE_COUNT = 500  # objects of one answer to a list
WATCH_S = 60  # after this the server ends a watch; up to a quarter longer, so that not all end at once
SILENCE_S = 10.0  # that much longer without a word: the connection is dead
RETRY_FIRST_S, RETRY_MOST_S = 0.1, 10.0
EXPIRED = 410

_log = logging.getLogger(__name__)


class HasMeta(Protocol):
    @property
    def metadata(self) -> Meta: ...


T = TypeVar("T", bound=HasMeta)


class ListMeta(msgspec.Struct, rename="camel"):
    resource_version: str = ""
    continue_: str = msgspec.field(name="continue", default="")


class Page(msgspec.Struct):
    metadata: ListMeta
    items: list[msgspec.Raw] | None = None


class Event(msgspec.Struct):
    type: str
    object: msgspec.Raw


class Fault(msgspec.Struct):
    """The object of an ERROR event."""

    code: int = 0
    message: str = ""


class Bookmark(msgspec.Struct):
    metadata: Meta


class Expired(Exception):
    """The server no longer knows what happened since our version: list again."""


class Reflector(Generic[T]):
    """`tell(object, is_there)` is called for each object that came, changed or went, in order. `query` selects them."""

    def __init__(
        self, api: Api, path: str, kind: type[T], tell: Callable[[T, bool], None], query: dict[str, str] | None = None
    ) -> None:
        self.is_synced = asyncio.Event()  # it was listed once
        self._api = api
        self._path = path
        self._query = query or {}
        self._tell = tell
        self._object = msgspec.json.Decoder(kind)
        self._event = msgspec.json.Decoder(Event)
        self._known: dict[tuple[str, str], T] = {}
        self._version = ""

    async def run(self) -> None:
        """Until cancelled. PluginError: we may not read them."""
        wait_s = RETRY_FIRST_S
        while True:
            try:
                if not self._version:
                    await self._list()
                if await self._watch():
                    wait_s = RETRY_FIRST_S
                    continue
            except Expired:
                self._version = ""
            except Refused as error:
                raise PluginError(
                    f"Kubernetes does not let ffd read {self._path}: {error.message}",
                    hint="config/kubernetes has the rights that ffd needs",
                ) from None
            except Unavailable as error:
                _log.info("%s: watching again: %s", self._path, error.message)
            await asyncio.sleep(wait_s * random.uniform(0.5, 1))
            wait_s = min(wait_s * 2, RETRY_MOST_S)

    # ------------------------------------------------------------------------------------------------------- list

    async def _list(self) -> None:
        """Page by page; all of one version."""
        found: dict[tuple[str, str], T] = {}
        following, version = "", ""
        while True:
            page = await self._page(following)
            for raw in page.items or ():
                one = self._object.decode(raw)
                found[_key(one)] = one
            version, following = page.metadata.resource_version, page.metadata.continue_
            if not following:
                break
        self._replace(found)
        self._version = version
        self.is_synced.set()

    async def _page(self, following: str) -> Page:
        query = {**self._query, "limit": str(PAGE_COUNT), **({"continue": following} if following else {})}
        try:
            return await self._api.call("GET", f"{self._path}?{urlencode(query)}", Page)
        except Refused as error:
            if error.status == EXPIRED:
                raise Expired from None
            raise

    def _replace(self, found: dict[tuple[str, str], T]) -> None:
        before, self._known = self._known, found
        for key, one in before.items():
            if key not in found or found[key].metadata.uid != one.metadata.uid:
                self._tell(one, False)
        for key, one in found.items():
            if key not in before or before[key].metadata.resource_version != one.metadata.resource_version:
                self._tell(one, True)

    # ------------------------------------------------------------------------------------------------------ watch

    async def _watch(self) -> bool:
        """Until the server ends it. False: it said nothing at all."""
        watch_s = round(WATCH_S * random.uniform(1, 1.25))
        params = {
            **self._query,
            "watch": "1",
            "allowWatchBookmarks": "true",
            "resourceVersion": self._version,
            "timeoutSeconds": str(watch_s),
        }
        try:
            async with self._api.stream(self._path, params, watch_s + SILENCE_S) as pieces:
                rest, has_told = b"", False
                async for piece in pieces:
                    *lines, rest = (rest + piece).split(b"\n")
                    for line in lines:
                        self._take(self._event.decode(line))
                        has_told = True
                return has_told
        except msgspec.DecodeError as error:
            self._version = ""
            raise Unavailable(f"the watch cannot be read: {error}") from None
        except Refused as error:
            if error.status == EXPIRED:
                raise Expired from None
            raise

    def _take(self, event: Event) -> None:
        if event.type == "ERROR":
            fault = msgspec.json.decode(event.object, type=Fault)
            if fault.code == EXPIRED:
                raise Expired
            raise Unavailable(f"the watch failed: {fault.message}")
        if event.type == "BOOKMARK":
            self._version = msgspec.json.decode(event.object, type=Bookmark).metadata.resource_version
            return
        one = self._object.decode(event.object)
        self._version = one.metadata.resource_version
        if event.type == "DELETED":
            self._known.pop(_key(one), None)
        else:
            self._known[_key(one)] = one
        self._tell(one, event.type != "DELETED")


def _key(one: HasMeta) -> tuple[str, str]:
    return one.metadata.namespace, one.metadata.name
