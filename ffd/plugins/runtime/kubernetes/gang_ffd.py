"""Gangs by ffd alone: each pod is made for its node, and a gate holds it until all of its gang are there.

Nothing of it is in the cluster but the pods. The other backends add to this. Called through the port in `gang`.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.plugins.ports import Finding
from ffd.plugins.runtime.kubernetes.api import Api
from ffd.plugins.runtime.kubernetes.objects import Pod
from ffd.plugins.runtime.kubernetes.pod_spec import GATE, name_of
from ffd.plugins.runtime.kubernetes.reflector import Reflector
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

Json = dict[str, Any]
GATES = [{"name": GATE}]
OPEN = {"schedulingGates": [{"name": GATE, "$patch": "delete"}]}  # a gate of somebody else stays


class Cluster(NamedTuple):
    """What a backend works with. `namespace`: of the pods; "" = each tenant has one. `labels_of(node)`; `refuse(gang,
    why)`: it can never start."""

    api: Api
    settings: KubernetesSettings
    namespace: str
    labels_of: Callable[[str], Mapping[str, str]]
    refuse: Callable[[str, str], None]


def bound(node: str) -> Json:
    """The affinity that a pod has to its node."""
    field = {"key": "metadata.name", "operator": "In", "values": [node]}
    terms = {"nodeSelectorTerms": [{"matchFields": [field]}]}
    return {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}


def gang_name(settings: KubernetesSettings, attempt: AttemptId) -> str:
    """Of what others call the gang of an attempt: `ffd-42-train-0-1`, as its pods without their rank."""
    return name_of(settings, (attempt, 0)).removesuffix("-0")


def is_gated(pod: Pod) -> bool:
    return any(gate.name == GATE for gate in pod.spec.scheduling_gates)


class OwnGangs:
    rights: tuple[tuple[str, str], ...] = ()
    cluster_rights: tuple[tuple[str, str], ...] = ()
    component = ""
    reflectors: tuple[Reflector[Any], ...] = ()

    @classmethod
    async def open(cls, cluster: Cluster) -> OwnGangs:
        return cls()

    @staticmethod
    async def check(api: Api, settings: KubernetesSettings, namespace: str) -> list[Finding]:
        return []

    def prepare(self, pod: Json, order: Launch, rank: int) -> None:
        pod["spec"]["affinity"] = bound(order.places[rank].node)
        if len(order.places) > 1:
            pod["spec"]["schedulingGates"] = GATES

    async def assemble(self, order: Launch, pod: Pod) -> None:
        """They are all it takes."""

    def release(self, pod: Pod, node: str) -> Json | None:
        return {"spec": OPEN} if is_gated(pod) else None

    def obstacle(self, pod: Pod, node: str) -> str:
        return ""

    async def dissolve(self, attempt: AttemptId, pod: Pod) -> None:
        """Nothing else is left."""
