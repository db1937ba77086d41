"""Provide the headless Services that give the replicas of gangs their host names, `POD.SERVICE`.

Kubernetes rewrites the addresses of all of a Service's pods whenever one of them starts or ends. A Service therefore
selects only the pods that have it as their subdomain, by the label `ffd/service`.

By default, the gangs of a namespace share one Service. With `kubernetes.gang_services`, each attempt gets its own:

1. The shared Service is created, so that no other takes its place in a quota.
2. The gang's first pod is created, with a random subdomain.
3. The Service of that name is created with the pod as its owner. Kubernetes deletes it with the pod.
4. The other pods are created, with the same subdomain.

A pod's subdomain cannot change. If step 3 is refused, the first pod is therefore created again, for the shared Service.
The next leader reads the progress from the pods: if two of them have the subdomain, the Service exists.
"""

import logging
import secrets
from collections.abc import Callable, Collection, Iterable
from typing import Any

from ffd.core.model import AttemptId
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.missing_objects import create_object, dry_run, may_be_missing
from ffd.plugins.runtime.kubernetes.client.objects import Pod
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import OWNER, SERVICE, owned_by, service_of
from ffd.plugins.runtime.kubernetes.pod_client import API, Pods, collection
from ffd.plugins.runtime.kubernetes.replica import Replica
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

OWNS_SERVICE = "ffd/owns-service"  # The annotation of the pod that owns its gang's Service.

_log = logging.getLogger(__name__)


class GangServices:
    """The Services of all namespaces. `replicas` returns the replicas that have not ended."""

    def __init__(
        self, api: Api, settings: KubernetesSettings, pods: Pods, replicas: Callable[[], Iterable[Replica]]
    ) -> None:
        self._api = api
        self._settings = settings
        self._pods = pods
        self._replicas = replicas
        self._refused: set[AttemptId] = set()
        self._warned_namespaces: set[str] = set()

    async def provide_shared(self, namespace: str, *, check_now: bool = False) -> bool:
        """Create the shared Service if it is missing, and return whether it is known to exist."""
        return await self._pods.ensure_service(namespace, check_now=check_now)

    def shared_namespaces(self) -> set[str]:
        """Return the namespaces in which a pod needs the shared Service."""
        pods = (replica.pod for replica in self._replicas())
        return {pod.metadata.namespace for pod in pods if pod.spec.subdomain == self._settings.name}

    async def choose_name(self, attempt: AttemptId, namespace: str) -> str:
        """Return a name for the Service of a gang that has no pods yet, or "" if it must use the shared one."""
        if not self._settings.gang_services or attempt in self._refused:
            return ""
        if not await self.provide_shared(namespace, check_now=True):
            return ""
        name = f"{self._settings.name}-{secrets.token_hex(5)}"  # It is short because $FFD_HOSTS repeats it.
        try:
            await dry_run(self._api, collection(API, namespace, "services"), service_of(self._settings, name))
        except Refused as error:
            self._refuse(attempt, namespace, error)
            return ""
        return name

    async def create_own(self, attempt: AttemptId, pods: Collection[Pod]) -> bool:
        """Create the Service that a gang's only pod so far refers to, if any. Return False if Kubernetes refuses it."""
        owner = next(filter(_is_service_owner, pods), None)
        if owner is None or len(pods) > 1:
            return True
        try:
            await create_object(self._api, *self._request_for(owner))
        except Refused as error:
            self._refuse(attempt, owner.metadata.namespace, error)
            return False
        return True

    async def restore_own(self, pods: Collection[Pod]) -> None:
        """Create a gang's own Service again if it was deleted."""
        for owner in filter(_is_service_owner, pods):
            path, service = self._request_for(owner)
            await self.provide_shared(owner.metadata.namespace, check_now=True)
            if await may_be_missing(self._api, path, service):
                await create_object(self._api, path, service)

    def forget(self, attempt: AttemptId) -> None:
        self._refused.discard(attempt)

    def _request_for(self, owner: Pod) -> tuple[str, dict[str, Any]]:
        """Return the collection path and the manifest of the Service that a pod owns."""
        service = service_of(self._settings, own_service_of(owner))
        service["metadata"] |= owned_by(owner)
        return collection(API, owner.metadata.namespace, "services"), service

    def _refuse(self, attempt: AttemptId, namespace: str, error: Refused) -> None:
        self._refused.add(attempt)
        if namespace not in self._warned_namespaces:
            self._warned_namespaces.add(namespace)
            _log.warning("cannot create a Service for a gang in %s, so it uses the shared one: %s", namespace, error)


def own_service_of(pod: Pod) -> str:
    """Return the name of the gang's own Service that a pod refers to, or "" if it has none."""
    name = pod.metadata.labels.get(SERVICE, "")
    return "" if name == pod.metadata.labels.get(OWNER) else name


def has_lost_service(pods: Collection[Pod]) -> bool:
    """Return whether a gang's pods refer to different Services, or to one whose owner is gone."""
    names = {own_service_of(pod) for pod in pods}
    return len(names) > 1 or (any(names) and not any(map(_is_service_owner, pods)))


def _is_service_owner(pod: Pod) -> bool:
    return OWNS_SERVICE in pod.metadata.annotations
