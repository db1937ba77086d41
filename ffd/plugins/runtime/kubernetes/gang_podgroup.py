"""Gangs by the scheduler of Kubernetes itself (1.36 and newer): it binds all pods of a PodGroup, or none.

So a gang never holds a part of its nodes where others took the rest meanwhile. Pods are made for their node and gated,
as always; when all are there, their PodGroup is made and they are let go. An API server whose feature gate is off drops
what it does not know without a word, which is looked for. Called through the port in `gang`.
"""

from __future__ import annotations

import re
from typing import Any

from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.errors import PluginError
from ffd.plugins.ports import Finding
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.api_discovery import delete_object, served_version
from ffd.plugins.runtime.kubernetes.api_errors import no_right
from ffd.plugins.runtime.kubernetes.gang_ffd import Cluster, Json, OwnGangs, gang_name
from ffd.plugins.runtime.kubernetes.objects import Conditioned, Pod
from ffd.plugins.runtime.kubernetes.pod_client import collection
from ffd.plugins.runtime.kubernetes.reflector import Reflector
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

GROUP = "scheduling.k8s.io"
VERSIONS: dict[str, Any] = {
    "v1beta1": {"all": {}},
    "v1alpha2": "PodGroup",
}  # and how it says: all are preempted, or none
SCHEDULED = ("PodGroupInitiallyScheduled", "PodGroupScheduled")  # the condition, in newer and older versions
TOO_FEW = re.compile(r"minCount \((?P<all>\d+)\) cannot be satisfied: (?P<there>\d+) scheduled")
HINT = (
    "it takes Kubernetes 1.36 or newer with the feature gate GenericWorkload (1.36: and GangScheduling) and the API "
    'scheduling.k8s.io turned on; or set gang_backend = "ffd"'
)
NOT_THERE = PluginError("kubernetes.gang_backend is podgroup, and the cluster serves no PodGroup", hint=HINT)
DROPPED = PluginError(
    "the API server drops the PodGroup of a pod without a word: gangs would not start whole", hint=HINT
)


class PodGroups(OwnGangs):
    rights = tuple((verb, f"podgroups.{GROUP}") for verb in ("create", "delete"))
    cluster_rights = tuple((verb, f"podgroups.{GROUP}") for verb in ("list", "watch"))
    component = "config/kubernetes/podgroup"

    def __init__(self, cluster: Cluster, version: str) -> None:
        self._api = cluster.api
        self._settings = cluster.settings
        self._version = version
        self._groups: dict[tuple[str, str], Conditioned] = {}
        self.reflectors = (Reflector(cluster.api, self._path(cluster.namespace), Conditioned, self._see),)

    @classmethod
    async def open(cls, cluster: Cluster) -> PodGroups:
        version = await served_version(cluster.api, GROUP, tuple(VERSIONS))
        if not version:
            raise NOT_THERE
        return cls(cluster, version)

    @staticmethod
    async def check(api: Api, settings: KubernetesSettings, namespace: str) -> list[Finding]:
        version = await served_version(api, GROUP, tuple(VERSIONS))
        if not version:
            return [Finding("podgroup", "fail", NOT_THERE.message, NOT_THERE.hint)]
        return [Finding("podgroup", "ok", f"the cluster serves PodGroups ({version})")]

    def _path(self, namespace: str) -> str:
        return collection(f"/apis/{GROUP}/{self._version}", namespace, "podgroups")

    def _see(self, group: Conditioned, is_there: bool) -> None:
        key = group.metadata.namespace, group.metadata.name
        if is_there:
            self._groups[key] = group
        else:
            self._groups.pop(key, None)

    def prepare(self, pod: Json, order: Launch, rank: int) -> None:
        super().prepare(pod, order, rank)
        if len(order.places) > 1:
            pod["spec"]["schedulingGroup"] = {"podGroupName": gang_name(self._settings, order.attempt)}

    async def assemble(self, order: Launch, pod: Pod) -> None:
        if len(order.places) == 1:
            return
        if pod.spec.scheduling_group is None:
            raise DROPPED
        group = {
            "apiVersion": f"{GROUP}/{self._version}",
            "kind": "PodGroup",
            "metadata": {"name": gang_name(self._settings, order.attempt)},
            "spec": {
                "schedulingPolicy": {"gang": {"minCount": len(order.places)}},
                "disruptionMode": VERSIONS[self._version],
            },
        }
        try:
            await self._api.call("POST", self._path(pod.metadata.namespace), Conditioned, group)
        except Refused as error:
            if error.status != 409:
                raise no_right(error) from None

    def obstacle(self, pod: Pod, node: str) -> str:
        """The group knows; what its pods say is a part of that."""
        name = pod.spec.scheduling_group.pod_group_name if pod.spec.scheduling_group else ""
        group = self._groups.get((pod.metadata.namespace, name))
        for one in group.status.conditions if group is not None else ():
            if one.type in SCHEDULED and one.status == "False":
                few = TOO_FEW.search(one.message)
                lacks = f"{few['there']} of {few['all']} pods find room" if few else one.message
                return f"its nodes cannot take all of the gang now: {lacks}"
        return ""

    async def dissolve(self, attempt: AttemptId, pod: Pod) -> None:
        if pod.spec.scheduling_group is not None:
            name = gang_name(self._settings, attempt)
            await delete_object(self._api, f"{self._path(pod.metadata.namespace)}/{name}")
