"""The inventory: nodes of the cluster with their GPUs and their place in the network, less what pods of others take.

    label of the node                   what ffd makes of it
    nvidia.com/gpu.product, .memory     model and memory of its GPUs (GPU feature discovery sets them)
    LEVELS, the first that is there     the levels `nvlink`, `rack`, `block`, `zone` of a gang's `topology`
    all others                          as they are, for `resources.labels`

Tells `runtime` when something changed, and which node is lost. Never here: what runs there.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from decimal import Decimal
from functools import lru_cache

from ffd.core.model import Node, Use
from ffd.errors import PluginError
from ffd.plugins.runtime.gpu_models import short_model
from ffd.plugins.runtime.kubernetes.api import Api
from ffd.plugins.runtime.kubernetes.objects import ForeignPod, ForeignSpec, KubeNode
from ffd.plugins.runtime.kubernetes.pod_spec import MIG, OWNER
from ffd.plugins.runtime.kubernetes.reflector import Reflector
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

REST_S = 0.2  # changes are told together that come within this
NOT_READY = "node.kubernetes.io/not-ready"
UNREACHABLE = "node.kubernetes.io/unreachable"
CONDITIONS = {
    "node.kubernetes.io/unschedulable": "cordoned in Kubernetes (`kubectl uncordon` opens it)",
    NOT_READY: "lost: Kubernetes says that it is not ready",
    UNREACHABLE: "lost: it does not answer Kubernetes",
    "node.kubernetes.io/memory-pressure": "cordoned by Kubernetes: it is short of memory",
    "node.kubernetes.io/disk-pressure": "cordoned by Kubernetes: it is short of disk",
    "node.kubernetes.io/pid-pressure": "cordoned by Kubernetes: it has too many processes",
    "node.kubernetes.io/network-unavailable": "cordoned by Kubernetes: it has no network",
}
MODEL, MEMORY_MIB = "nvidia.com/gpu.product", "nvidia.com/gpu.memory"
LEVELS = {
    "nvlink": ("nvidia.com/gpu.clique", "network.topology.nvidia.com/accelerator"),
    "rack": (
        "topology.kubernetes.io/rack", "network.topology.nvidia.com/leaf", "cloud.google.com/gce-topology-subblock",
        "topology.k8s.aws/network-node-layer-3",
    ),
    "block": (
        "topology.kubernetes.io/block", "network.topology.nvidia.com/spine", "cloud.google.com/gce-topology-block",
        "topology.k8s.aws/network-node-layer-2",
    ),
    "zone": ("topology.kubernetes.io/zone",),
}  # fmt: skip
SUFFIXES = {
    "": Decimal(1), "n": Decimal("1e-9"), "u": Decimal("1e-6"), "m": Decimal("1e-3"), "k": Decimal(10**3),
    "M": Decimal(10**6), "G": Decimal(10**9), "T": Decimal(10**12), "P": Decimal(10**15), "E": Decimal(10**18),
    "Ki": Decimal(2**10), "Mi": Decimal(2**20), "Gi": Decimal(2**30), "Ti": Decimal(2**40), "Pi": Decimal(2**50),
    "Ei": Decimal(2**60),
}  # fmt: skip

_log = logging.getLogger(__name__)


@lru_cache(maxsize=10_000)
def quantity(text: str) -> Decimal:
    """`500m`, `96`, `1Ti`, `1e3` as Kubernetes writes amounts."""
    number = text.rstrip("numkKMGTPEi")
    return Decimal(number) * SUFFIXES[text[len(number) :]]


def requests_of(spec: ForeignSpec) -> list[dict[str, str]]:
    """What the scheduler of Kubernetes adds up for a pod: its peak, and the overhead of its runtime. Init containers
    run one at a time, beside the sidecars that started before them. A request of the whole pod replaces the peak."""
    sidecars: list[dict[str, str]] = []
    stages = []
    for container in spec.init_containers:
        stages.append(_total([*sidecars, container.resources.requests]))
        if container.restart_policy == "Always":
            sidecars.append(container.resources.requests)
    stages.append(_total([*sidecars, *(container.resources.requests for container in spec.containers)]))
    peak = {name: f"{max(stage.get(name, Decimal(0)) for stage in stages):f}" for one in stages for name in one}
    return [peak | spec.resources.requests, spec.overhead]


def _total(requests: Iterable[dict[str, str]]) -> dict[str, Decimal]:
    total: dict[str, Decimal] = {}
    for request in requests:
        for name, text in request.items():
            total[name] = total.get(name, Decimal(0)) + quantity(text)
    return total


def use_of(requests: Iterable[dict[str, str]], gpu_resource: str) -> Use:
    """What one pod takes of its node."""
    total = _total(requests)
    return Use(
        cpu_millis=int(total.get("cpu", 0) * 1000),
        memory_bytes=int(total.get("memory", 0)),
        disk_bytes=int(total.get("ephemeral-storage", 0)),
        slot_count=1,
        gpu_count=int(total.get(gpu_resource, 0)),
        mig=_slices(total),
    )


def _slices(amounts: dict[str, Decimal]) -> dict[str, int]:
    return {name.removeprefix(MIG): int(count) for name, count in amounts.items() if name.startswith(MIG) and count}


def _sum(uses: Iterable[Use]) -> Use:
    total = Use()
    for use in uses:
        slices = {name: total.mig.get(name, 0) + use.mig.get(name, 0) for name in {**total.mig, **use.mig}}
        total = Use(
            total.cpu_millis + use.cpu_millis,
            total.memory_bytes + use.memory_bytes,
            total.disk_bytes + use.disk_bytes,
            total.slot_count + use.slot_count,
            total.gpu_count + use.gpu_count,
            slices,
        )
    return total


def is_ready(node: KubeNode) -> bool:
    return any(one.type == "Ready" and one.status == "True" for one in node.status.conditions)


def node_of(node: KubeNode, others: Use, settings: KubernetesSettings) -> Node:
    """A node as the core knows it. `PreferNoSchedule` keeps nobody away."""
    labels = node.metadata.labels
    there = {name: quantity(text) for name, text in node.status.allocatable.items()}
    levels = {level: next((labels[name] for name in names if name in labels), "") for level, names in LEVELS.items()}
    taints = {one.key for one in node.spec.taints if one.effect != "PreferNoSchedule"} - set(settings.tolerate)
    if not is_ready(node) and not taints & {NOT_READY, UNREACHABLE}:
        taints.add(NOT_READY)
    model, memory_mib = labels.get(MODEL, ""), labels.get(MEMORY_MIB, "")
    return Node(
        node.metadata.name,
        gpu_type=short_model(model.replace("-", " ")) if model else "",
        gpu_count=int(there.get(settings.gpu_resource, 0)),
        gpu_memory_bytes=int(memory_mib) << 20 if memory_mib.isdecimal() else 0,
        cpu_millis=int(there.get("cpu", 0) * 1000),
        memory_bytes=int(there.get("memory", 0)),
        disk_bytes=int(there.get("ephemeral-storage", 0)),
        slot_count=int(there.get("pods", 0)),
        rdma=there.get(settings.rdma_resource, 0) > 0,
        labels={**{level: name for level, name in levels.items() if name}, **labels},
        mig=_slices(there),
        taints=tuple(sorted(taints)),
        others=others,
        conditions={taint: words for taint, words in CONDITIONS.items() if taint in taints},
    )


class Nodes:
    """`changed()`: the inventory is another one. `lost(name, why)`: a node has been away for too long, or is gone."""

    def __init__(
        self, api: Api, settings: KubernetesSettings, changed: Callable[[], None], lost: Callable[[str, str], None]
    ) -> None:
        self._settings = settings
        self._changed = changed
        self._lost = lost
        self._there: dict[str, KubeNode] = {}
        self._made: dict[str, Node] = {}  # the same object as long as nothing changed
        self._takers: dict[str, dict[str, Use]] = {}  # by node, then pod
        self._stale: set[str] = set()
        self._rest: asyncio.TimerHandle | None = None
        self._away: dict[str, asyncio.TimerHandle] = {}
        self.reflector = Reflector(api, "/api/v1/nodes", KubeNode, self._see)
        query = {
            "labelSelector": f"{OWNER}!={settings.name}",
            "fieldSelector": "spec.nodeName!=,status.phase!=Succeeded,status.phase!=Failed",
        }
        self.others = Reflector(api, "/api/v1/pods", ForeignPod, self._see_taker, query)

    async def follow_others(self) -> None:
        """Until cancelled. Without the right to see them, what they take is found out by being refused."""
        try:
            await self.others.run()
        except PluginError as error:
            _log.warning("room that pods of others take is not known: %s", error.message)
        finally:
            self.others.is_synced.set()

    def all(self) -> tuple[Node, ...]:
        """As of now, sorted by name."""
        self._make()
        return tuple(self._made[name] for name in sorted(self._made))

    def labels_of(self, name: str) -> dict[str, str]:
        """As Kubernetes has them."""
        return self._there[name].metadata.labels if name in self._there else {}

    def close(self) -> None:
        for timer in (*self._away.values(), *filter(None, [self._rest])):
            timer.cancel()

    # -------------------------------------------------------------------------------------------------- what is told

    def _see(self, node: KubeNode, is_there: bool) -> None:
        name = node.metadata.name
        if is_there:
            self._there[name] = node
        else:
            self._there.pop(name, None)
            self._lost(name, f"{name} is no longer in the cluster")
        if not is_there or is_ready(node):
            timer = self._away.pop(name, None)
            if timer is not None:
                timer.cancel()
        elif name not in self._away:
            wait_s = self._settings.lost_ms / 1000
            why = f"{name} does not answer"
            self._away[name] = asyncio.get_running_loop().call_later(wait_s, self._lost, name, why)
        self._changes(name)

    def _see_taker(self, pod: ForeignPod, is_there: bool) -> None:
        node, key = pod.spec.node_name, f"{pod.metadata.namespace}/{pod.metadata.name}"
        takers = self._takers.setdefault(node, {})
        before = takers.pop(key, None)
        if is_there:
            takers[key] = use_of(requests_of(pod.spec), self._settings.gpu_resource)
        if takers.get(key) != before:
            self._changes(node)

    def _changes(self, name: str) -> None:
        self._stale.add(name)
        if self._rest is None:
            self._rest = asyncio.get_running_loop().call_later(REST_S, self._rested)

    def _rested(self) -> None:
        self._rest = None
        if self._make():
            self._changed()

    def _make(self) -> bool:
        """Bring what changed up to date. False: it comes to the same."""
        stale, self._stale, has_changed = self._stale, set(), False
        for name in stale:
            node = self._there.get(name)
            made = node_of(node, _sum(self._takers.get(name, {}).values()), self._settings) if node else None
            if made != self._made.get(name):
                has_changed = True
                if made is None:
                    del self._made[name]
                else:
                    self._made[name] = made
        return has_changed
