"""A reflector (informer): a local cache of Kubernetes objects, kept up to date by list and watch requests.

    list  ->  watch  ->  on disconnect or timeout, resume from the last resource version
      ^                                        |
      └────────── version too old (410) ───────┘

The server may close a watch at any time without warning, even during a burst of events. This is not an error. After a
relist, the reflector reports each missing object as deleted, because the server will send no event for it.
"""

import asyncio
import random
from collections.abc import Callable
from typing import Protocol
from urllib.parse import urlencode

import msgspec

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.objects import Meta

PAGE_SIZE = 500  # Maximum number of objects in one list response.
WATCH_S = 60  # Server-side watch timeout. Up to 25% jitter is added so that watches do not all end at once.
SILENCE_S = 10.0  # A connection is considered dead if it stays silent for this long beyond the watch timeout.
INITIAL_BACKOFF_S, MAX_BACKOFF_S = 0.1, 10.0
EXPIRED = 410
REVOKED_COUNT = 8  # An optional watch has lost its permission after this many denials, which take about 10 seconds.


class HasMeta(Protocol):
    @property
    def metadata(self) -> Meta: ...


class ListMeta(msgspec.Struct, rename="camel"):
    resource_version: str = ""
    continue_: str = msgspec.field(name="continue", default="")


class Page(msgspec.Struct):
    metadata: ListMeta
    items: list[msgspec.Raw] | None = None


class Event(msgspec.Struct):
    type: str
    object: msgspec.Raw


class WatchError(msgspec.Struct):
    """The payload of a watch event of type ERROR."""

    code: int = 0
    message: str = ""


class Bookmark(msgspec.Struct):
    metadata: Meta


class Expired(Exception):
    """Raised when the resource version is too old to resume from, so the objects must be listed again."""


class Reflector[T: HasMeta]:
    """A cache of the Kubernetes objects under `path` that match `query`.

    The callback `tell(object, exists)` runs in order for each object that is added, modified or deleted.
    """

    def __init__(
        self, api: Api, path: str, kind: type[T], tell: Callable[[T, bool], None], query: dict[str, str] | None = None
    ) -> None:
        self.is_synced = asyncio.Event()  # Set after the first complete list.
        self.has_listed = asyncio.Event()  # The same, but never set because an optional watch was denied.
        self.is_optional = False  # Whether ffd can work without permission for this watch.
        self._api = api
        self._path = path
        self._query = query or {}
        self._on_change = tell
        self._object_decoder = msgspec.json.Decoder(kind)
        self._event_decoder = msgspec.json.Decoder(Event)
        self._cache: dict[tuple[str, str], T] = {}
        self._version = ""
        self._denied_count = 0

    async def run(self) -> None:
        """List and watch the objects until cancelled.

        Raises PluginError if the first list is denied. Once that has succeeded, every error is retried, unless the
        watch is optional and keeps being denied while the other watches work.
        """
        wait_s = INITIAL_BACKOFF_S
        while True:
            try:
                if not self._version:
                    await self.load()
                if await self._watch():
                    wait_s = INITIAL_BACKOFF_S
                    continue
            except Expired:
                self._version = ""
            except Refused as error:
                self._on_error(
                    PluginError(
                        f"Kubernetes denied ffd read access to {self._path}: {error.message}",
                        hint="apply the manifests in config/kubernetes to grant ffd the required permissions",
                    )
                )
            except (PluginError, Unavailable) as error:
                self._on_error(error)
            await asyncio.sleep(wait_s * random.uniform(0.5, 1))
            wait_s = min(wait_s * 2, MAX_BACKOFF_S)

    def _on_error(self, error: PluginError | Unavailable) -> None:
        health = self._api.health
        if isinstance(error, PluginError):
            self._denied_count += 1
            is_revoked = self.is_optional and self._denied_count >= REVOKED_COUNT and not health.failing_watches
            if is_revoked or not self.has_listed.is_set():
                health.clear(self)
                raise error from None
        if not self.is_optional:
            health.failing_watches.add(self)
        health.failed(self, f"watch {self._path.rpartition('/')[2]}", error.message)

    # ------------------------------------------------------------------------------------------------------- list

    async def load(self) -> None:
        """Fetch all pages of the object list at one resource version, and replace the cache."""
        objects: dict[tuple[str, str], T] = {}
        continue_token, version = "", ""
        while True:
            page = await self._page(continue_token)
            for raw in page.items or ():
                try:
                    obj = self._object_decoder.decode(raw)
                except msgspec.DecodeError as error:
                    raise Unavailable(f"cannot decode a Kubernetes object: {error}") from None
                objects[_key(obj)] = obj
            version, continue_token = page.metadata.resource_version, page.metadata.continue_
            if not continue_token:
                break
        self._replace(objects)
        self._version = version
        self.has_listed.set()
        self.is_synced.set()

    async def _page(self, continue_token: str) -> Page:
        query = {**self._query, "limit": str(PAGE_SIZE), **({"continue": continue_token} if continue_token else {})}
        try:
            return await self._api.call("GET", f"{self._path}?{urlencode(query)}", Page)
        except Refused as error:
            if error.status == EXPIRED:
                raise Expired from None
            raise

    def _replace(self, objects: dict[tuple[str, str], T]) -> None:
        previous, self._cache = self._cache, objects
        for key, obj in previous.items():
            if key not in objects or objects[key].metadata.uid != obj.metadata.uid:
                self._on_change(obj, False)
        for key, obj in objects.items():
            if key not in previous or previous[key].metadata.resource_version != obj.metadata.resource_version:
                self._on_change(obj, True)

    # ------------------------------------------------------------------------------------------------------ watch

    async def _watch(self) -> bool:
        """Process watch events until the server closes the stream. Return whether any event was received."""
        watch_s = round(WATCH_S * random.uniform(1, 1.25))
        params = {
            **self._query,
            "watch": "1",
            "allowWatchBookmarks": "true",
            "resourceVersion": self._version,
            "timeoutSeconds": str(watch_s),
        }
        try:
            async with self._api.stream(self._path, params, watch_s + SILENCE_S) as chunks:
                self._api.health.clear(self)
                self._denied_count = 0
                partial_line, has_events = b"", False
                async for chunk in chunks:
                    *lines, partial_line = (partial_line + chunk).split(b"\n")
                    for line in lines:
                        self._handle_event(self._event_decoder.decode(line))
                        has_events = True
                return has_events
        except msgspec.DecodeError as error:
            self._version = ""
            raise Unavailable(f"cannot decode a Kubernetes watch event: {error}") from None
        except Refused as error:
            if error.status == EXPIRED:
                raise Expired from None
            raise

    def _handle_event(self, event: Event) -> None:
        if event.type == "ERROR":
            error = msgspec.json.decode(event.object, type=WatchError)
            if error.code == EXPIRED:
                raise Expired
            raise Unavailable(f"the Kubernetes watch failed: {error.message}")
        if event.type == "BOOKMARK":
            self._version = msgspec.json.decode(event.object, type=Bookmark).metadata.resource_version
            return
        obj = self._object_decoder.decode(event.object)
        self._version = obj.metadata.resource_version
        if event.type == "DELETED":
            self._cache.pop(_key(obj), None)
        else:
            self._cache[_key(obj)] = obj
        self._on_change(obj, event.type != "DELETED")


def _key(obj: HasMeta) -> tuple[str, str]:
    return obj.metadata.namespace, obj.metadata.name
