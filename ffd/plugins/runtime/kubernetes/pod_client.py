"""The calls that make, change and delete pods, and where they are. Each may be repeated, whatever became of the one
before.

Called by `runtime`. Never here: what a pod has in it (`pod`), what becomes of it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Any

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.api_errors import meaning_of, no_right
from ffd.plugins.runtime.kubernetes.objects import Pod
from ffd.plugins.runtime.kubernetes.pod_spec import FINALIZER, Key, key_of, name_of, service_of
from ffd.plugins.runtime.kubernetes.sdk_volume import sdk_map
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.tenant_policy import TENANT, filled

API = "/api/v1"
STRATEGIC_PATCH = "application/strategic-merge-patch+json"  # can take one element out of a list
NO_FINALIZERS = {"metadata": {"$deleteFromPrimitiveList/finalizers": [FINALIZER]}}  # those of others stay
RECREATE_S = 60.0  # what pods share may have been deleted, or ffd may have been granted the right to create it

_log = logging.getLogger(__name__)


def collection(root: str, namespace: str, kind: str) -> str:
    """Where the API server has all objects of a kind. `root`: of its API; no namespace: those of all."""
    return f"{root}/namespaces/{namespace}/{kind}" if namespace else f"{root}/{kind}"


def path_of(pod: Pod) -> str:
    return f"{collection(API, pod.metadata.namespace, 'pods')}/{pod.metadata.name}"


class Pods:
    """`home`: the namespace of the context, where the settings name none. `rule`: which one pods are made in;
    `namespace`: that of all, "" when each tenant has its own. `path`: where all of them can be watched.

    One tenant's namespace may be missing, or give ffd no rights: then its tasks fail, and those of others go on."""

    def __init__(self, api: Api, settings: KubernetesSettings, home: str) -> None:
        self._api = api
        self._settings = settings
        self._home = home
        self.rule = settings.namespace or home
        self._shared: dict[str, tuple[float, str]] = {}  # by collection: when to create it again, the last refusal
        self._sharing: dict[str, asyncio.Lock] = {}
        self.namespace = "" if TENANT in self.rule else self.rule
        self.path = collection(API, self.namespace, "pods")

    def namespace_of(self, project: str) -> str:
        return self.namespace or (filled(self.rule, project) if project else self._home)

    async def make(self, key: Key, pod: dict[str, Any]) -> Pod:
        """Or find that it was made before: by another daemon, or by a call whose answer was lost."""
        path = collection(API, pod["metadata"]["namespace"], "pods")
        try:
            return await self._api.call("POST", path, Pod, pod)
        except Refused as error:
            return await self._made_before(key, path, error)

    async def _made_before(self, key: Key, path: str, error: Refused) -> Pod:
        """The quota is asked before the name: a pod that is there may be refused for either."""
        try:
            found = await self._api.call("GET", f"{path}/{name_of(self._settings, key)}", Pod)
        except Refused:
            raise self._of_tenant(path, meaning_of(error)) from None
        if key_of(found.metadata.annotations) != key:
            raise Refused(409, error.reason, f"{found.metadata.name} is the name of another pod") from None
        return found

    def _of_tenant(self, path: str, meaning: Exception) -> Exception:
        """What it means that a pod cannot be made, where it may be the fault of one namespace."""
        if self.namespace or not isinstance(meaning, PluginError):
            return meaning
        namespace = path.split("/")[4]
        said = f"there is no namespace {namespace} for this project, or ffd has no rights there"
        _log.warning("%s: config/kubernetes/tenant makes one: %s", said, meaning.message)
        return Refused(403, "Forbidden", f"{said}: the operator of the daemon has to make it")

    async def delete(self, pod: Pod, grace_s: int) -> None:
        """TERM, and KILL after the grace. The shorter one of two counts."""
        body = {"gracePeriodSeconds": grace_s, "preconditions": {"uid": pod.metadata.uid}}
        try:
            await self._api.call("DELETE", path_of(pod), Any, body)
        except Refused as error:
            if error.status not in (404, 409):
                raise self._no_right(error) from None

    async def patch(self, pod: Pod, change: dict[str, Any]) -> None:
        """One that is gone needs no change."""
        try:
            await self._api.call("PATCH", path_of(pod), Any, change, STRATEGIC_PATCH)
        except Refused as error:
            if error.status != 404:
                raise self._no_right(error) from None

    def _no_right(self, error: Refused) -> Exception:
        return self.spared(no_right(error))

    def spared(self, error: PluginError) -> PluginError | Unavailable:
        """What stops the daemon; where it may be the fault of one tenant's namespace, that tenant waits instead."""
        if self.namespace:
            return error
        _log.warning("%s (%s)", error.message, error.hint)
        return Unavailable(error.message)

    async def name_replicas(self, namespace: str) -> None:
        """Create the service that gives the replicas of gangs their names."""
        path = collection(API, namespace, "services")
        await self._share(path, service_of(self._settings), "replicas of gangs cannot find each other by name")

    async def provide_sdk(self, namespace: str) -> None:
        """Create the ConfigMap that pods mount."""
        path = collection(API, namespace, "configmaps")
        await self._share(path, sdk_map(), "`call` and `import ffd` work only in images that have ffd installed")

    async def _share(self, path: str, body: dict[str, Any], without: str) -> None:
        """Create what all pods of a namespace share. A refusal stops no task: `without` says what it costs."""
        async with self._sharing.setdefault(path, asyncio.Lock()):
            due_s, last_refusal = self._shared.get(path, (0.0, ""))
            if time.monotonic() < due_s:
                return
            refusal = ""
            try:
                await self._api.call("POST", path, Pod, body)
            except Refused as error:
                refusal = "" if error.status == 409 else error.message
            if refusal and refusal != last_refusal:
                _log.warning("%s: %s", without, refusal)
            self._shared[path] = time.monotonic() + RECREATE_S, refusal
