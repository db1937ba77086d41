"""Watch the ResourceQuotas of the task namespaces, so that no nodes are requested for pods that they would reject.

For example, a quota of 32 `requests.nvidia.com/gpu` with 8 in use becomes a `RuntimeQuota` with 24 free GPUs. The core
then requests nodes for a gang of 3 x 8 GPUs, but not for a gang of 4 x 8.

Quotas with scopes are ignored, because they may not apply to a task's pods. So are the quotas on GPUs if the pools
have GPUs of several vendors.
"""

from collections.abc import Coroutine, Iterable, Iterator
from decimal import Decimal
from typing import Any

from ffd.core.model import RuntimeQuota
from ffd.plugins.runtime.kubernetes.capacity.resource_quota import QuotaStatus
from ffd.plugins.runtime.kubernetes.client.api import Api
from ffd.plugins.runtime.kubernetes.client.objects import KubeStruct, Meta, quantity
from ffd.plugins.runtime.kubernetes.client.optional_watch import watch_optional
from ffd.plugins.runtime.kubernetes.client.reflector import Reflector
from ffd.plugins.runtime.kubernetes.devices.node_devices import Catalog
from ffd.plugins.runtime.kubernetes.pod_client import API, Pods, collection
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings


class QuotaSpec(KubeStruct, frozen=True, gc=False):
    scopes: tuple[str, ...] = ()
    scope_selector: dict[str, Any] | None = None


class NamespaceQuota(KubeStruct, frozen=True, gc=False):
    metadata: Meta
    spec: QuotaSpec = QuotaSpec()
    status: QuotaStatus = QuotaStatus()


def free_amounts(settings: KubernetesSettings, status: QuotaStatus) -> dict[str, int]:
    """Convert the unused part of a ResourceQuota to the names and units of `RuntimeQuota.free`."""
    conversions: dict[str, tuple[str, Decimal | int]] = {
        **dict.fromkeys(("pods", "count/pods"), ("replicas", 1)),
        **dict.fromkeys(("cpu", "requests.cpu"), ("cpu_millis", 1_000)),
        **dict.fromkeys(("memory", "requests.memory", "limits.memory"), ("memory_bytes", 1)),
    }
    catalog = Catalog(settings)
    resources = {catalog.plugin_resource(pool.allocatable) for pool in settings.pools.values()} - {""}
    if len(resources) <= 1:  # One vendor's quota must not keep another vendor's pool from growing.
        conversions[f"requests.{next(iter(resources), settings.gpu_resource)}"] = ("gpu_count", 1)
    if settings.cpu_limit_percent:
        conversions["limits.cpu"] = ("cpu_millis", Decimal(100_000) / settings.cpu_limit_percent)
    free: dict[str, int] = {}
    for key in conversions.keys() & status.hard.keys():
        name, scale = conversions[key]
        amount = max(0, round((quantity(status.hard[key]) - quantity(status.used.get(key, "0"))) * scale))
        free[name] = min(amount, free.get(name, amount))
    return free


class NamespaceQuotas:
    """The ResourceQuotas of the shared namespace, or of each tenant namespace that has needed nodes."""

    def __init__(self, api: Api, settings: KubernetesSettings, pods: Pods) -> None:
        self._api = api
        self._settings = settings
        self._pods = pods
        # The projects of each namespace. The set is empty if all projects share the namespace.
        self._projects: dict[str, set[str]] = {pods.namespace: set()} if pods.namespace else {}
        self._watched: set[str] = set()
        self._free: dict[tuple[str, str], dict[str, int]] = {}  # By the quota's namespace and name.

    def add_projects(self, projects: Iterable[str]) -> None:
        for project in () if self._pods.namespace else projects:
            self._projects.setdefault(self._pods.namespace_of(project), set()).add(project)

    def new_watches(self) -> Iterator[Coroutine[Any, Any, None]]:
        """Yield a watch for each namespace that has none yet. The caller must run it."""
        for namespace in self._projects.keys() - self._watched:
            self._watched.add(namespace)
            reflector = Reflector(
                self._api, collection(API, namespace, "resourcequotas"), NamespaceQuota, self._on_quota
            )
            yield watch_optional(reflector, f"autoscaling ignores the resource quotas in {namespace}")

    def all(self) -> tuple[RuntimeQuota, ...]:
        return tuple(
            RuntimeQuota(f"the resource quota {namespace}/{name}", free, frozenset(self._projects[namespace]))
            for (namespace, name), free in sorted(self._free.items())
        )

    def _on_quota(self, quota: NamespaceQuota, exists: bool) -> None:
        key = (quota.metadata.namespace, quota.metadata.name)
        if exists and not (quota.spec.scopes or quota.spec.scope_selector):
            self._free[key] = free_amounts(self._settings, quota.status)
        else:
            self._free.pop(key, None)
