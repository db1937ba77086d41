"""Keep a large gang's host lists in one ConfigMap, so that a pod's size does not depend on the gang's.

1. The gang's first pod is created. It refers to a ConfigMap whose name is the pod's own plus a random suffix.
2. That ConfigMap is created with the pod as its owner. Kubernetes deletes it with the pod, after the attempt has ended.
3. The other pods are created, and refer to it too.

A pod's variables cannot change. If the ConfigMap is refused, the first pod is therefore created again, and every pod
gets its own lists. The suffix tells the ConfigMap apart from that of an earlier pod with the same name.

The next leader reads the progress from the pods: if two of them refer to the ConfigMap, it exists.
"""

import logging
import secrets
from collections.abc import Callable, Collection
from typing import Any

from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.plugins.runtime.kubernetes.claims.quota import quotas_in
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.client.missing_objects import create_object, may_be_missing
from ffd.plugins.runtime.kubernetes.client.objects import Pod, quantity
from ffd.plugins.runtime.kubernetes.manifest.pod_hosts import MAP_ANNOTATION
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import owned_by
from ffd.plugins.runtime.kubernetes.pod_client import API, collection

MAX_INLINE_COUNT = 16  # The pods of a gang up to this size have their own lists, which saves three round trips.
QUOTA_NAMES = ("configmaps", "count/configmaps")
# Room that stays free in a quota: for the next version of the SDK, and for the request that checks whether it exists.
SPARE_MAPS_COUNT = 2

_log = logging.getLogger(__name__)


class HostMaps:
    def __init__(self, api: Api) -> None:
        self._api = api
        self._refused: set[AttemptId] = set()

    async def is_available(self, launch: Launch, namespace: str) -> bool:
        """Return whether to try a ConfigMap for a gang that has no pods yet."""
        if launch.attempt in self._refused:
            return False
        for quota in await quotas_in(self._api, namespace):
            for name in quota.status.hard.keys() & QUOTA_NAMES:
                if quantity(quota.status.hard[name]) - quantity(quota.status.used.get(name, "0")) <= SPARE_MAPS_COUNT:
                    self._refuse(launch.attempt, f"the quota {quota.metadata.name} has too little room for {name}")
                    return False
        return True

    async def create(self, attempt: AttemptId, owner: Pod, lists: dict[str, str]) -> bool:
        """Create the ConfigMap that `owner` refers to, unless it exists. Return False if Kubernetes refuses it."""
        path = collection(API, owner.metadata.namespace, "configmaps")
        try:
            await create_object(self._api, path, _manifest(owner, lists))
        except Refused as error:
            self._refuse(attempt, error.message)
            return False
        return True

    async def restore(self, owner: Pod, build_lists: Callable[[], dict[str, str]]) -> None:
        """Create the ConfigMap that `owner` refers to again if it was deleted."""
        path = collection(API, owner.metadata.namespace, "configmaps")
        if await may_be_missing(self._api, path, _manifest(owner, {})):
            await create_object(self._api, path, _manifest(owner, build_lists()))

    def forget(self, attempt: AttemptId) -> None:
        self._refused.discard(attempt)

    def _refuse(self, attempt: AttemptId, reason: str) -> None:
        self._refused.add(attempt)
        _log.warning(
            "cannot create a ConfigMap for the hosts of %s, so each pod lists them: %s", attempt.label(), reason
        )


def _manifest(owner: Pod, lists: dict[str, str]) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": map_of(owner), **owned_by(owner)},
        "immutable": True,  # The kubelets then do not watch it.
        "data": lists,
    }


def new_map_name(owner_name: str) -> str:
    return f"{owner_name}-hosts-{secrets.token_hex(6)}"


def map_of(pod: Pod) -> str:
    """Return the name of the ConfigMap that a pod refers to, or "" if the pod has its own lists."""
    return pod.metadata.annotations.get(MAP_ANNOTATION, "")


def is_map_owner(pod: Pod) -> bool:
    return map_of(pod).startswith(f"{pod.metadata.name}-hosts-")


def has_lost_map(pods: Collection[Pod]) -> bool:
    """Return whether a pod refers to a ConfigMap whose owner is gone, as when only some of the pods were deleted."""
    needed = {map_of(pod) for pod in pods} - {""}
    return not needed <= {map_of(pod) for pod in pods if is_map_owner(pod)}
