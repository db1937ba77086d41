"""Gangs with Kueue: it says when an attempt may start, and that it starts whole; ffd has said where.

    made, with gates of both -> Kueue has room for all and takes its gates away -> bound to its node, our gate opened

Single pods have to queue, too, so each attempt is a group of Kueue, whose Workload has the group's name. A pod is bound
to its node only once it is let in: Kueue sees pods that are alike, and nothing waits for a node that changes meanwhile.
Called through the port in `gang`.
"""

from __future__ import annotations

import re

from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.errors import PluginError
from ffd.plugins.ports import Finding
from ffd.plugins.runtime.kubernetes.api import Api, Refused
from ffd.plugins.runtime.kubernetes.api_discovery import delete_object, served_version
from ffd.plugins.runtime.kubernetes.gang_ffd import GATES, OPEN, Cluster, Json, OwnGangs, bound, gang_name, is_gated
from ffd.plugins.runtime.kubernetes.objects import Conditioned, Flavor, Pod
from ffd.plugins.runtime.kubernetes.pod_client import collection
from ffd.plugins.runtime.kubernetes.reflector import Reflector
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.tenant_policy import TENANT, filled

GROUP, VERSIONS = "kueue.x-k8s.io", ("v1beta2", "v1beta1")
QUEUE, NAME, COUNT = f"{GROUP}/queue-name", f"{GROUP}/pod-group-name", f"{GROUP}/pod-group-total-count"
MANAGED = f"{GROUP}/managed"  # a label that Kueue gives to the pods that it looks after
HOSTNAME = "kubernetes.io/hostname"
NOT_THERE = PluginError(
    "kubernetes.gang_backend is kueue, and the cluster has no Kueue",
    hint='install Kueue (docs/how-to/kueue.md), or set gang_backend = "ffd"',
)
NOT_MANAGED = (
    "Kueue does not look after the pods of its namespace: the operator of the cluster turns on its integration `pod` "
    "there"
)

NEVER, LATER = "> maximum capacity", "insufficient unused quota"  # it says so of each flavor
# What a Workload says while it waits, in Kueue's words and in ours. It may name several flavors and resources.
SAYS = (
    (r"insufficient unused quota for (\S+) in flavor (\S+), (\S+) more needed", r"\3 more \1 needed"),
    (r"insufficient quota for (\S+) in flavor \S+, .*?current podset request \((\S+)\) > maximum capacity \((\S+)\)",
     r"it asks for \2 \1, and the queue never has more than \3"),
    (r"resource (\S+) unavailable in ClusterQueue", r"the queue has no \1 to give: its ClusterQueue must cover it"),
    (r"flavor (\S+) doesn't match node affinity", r"its nodes are not of the flavor \1"),
    (r"untolerated taint \{(\S+).*?\} in flavor (\S+)", r"the flavor \2 has the taint \1, which it does not tolerate"),
    (r"LocalQueue \S+ doesn't exist", "there is no such queue in its namespace"),
    (r"(?:Local|Cluster)Queue \S+ is (stopped|inactive)", r"the queue is \1"),
    (r"ClusterQueue (\S+) (?:doesn't exist|not found)", r"there is no ClusterQueue \1"),
    (r"Workload namespace doesn't match ClusterQueue selector", "its ClusterQueue takes nothing from this namespace"),
)  # fmt: skip


class KueueGangs(OwnGangs):
    rights = (("delete", f"workloads.{GROUP}"), ("get", f"localqueues.{GROUP}"))
    cluster_rights = tuple(
        (verb, f"{kind}.{GROUP}") for kind in ("workloads", "resourceflavors") for verb in ("list", "watch")
    )
    component = "config/kubernetes/kueue"

    def __init__(self, cluster: Cluster, version: str) -> None:
        self._api = api = cluster.api
        self._settings = cluster.settings
        self._labels_of = cluster.labels_of
        self._refuse = cluster.refuse
        self._root = f"/apis/{GROUP}/{version}"
        self._workloads: dict[tuple[str, str], Conditioned] = {}
        self._flavors: dict[str, Flavor] = {}
        self.reflectors = (
            Reflector(api, collection(self._root, cluster.namespace, "workloads"), Conditioned, self._see),
            Reflector(api, f"{self._root}/resourceflavors", Flavor, self._see_flavor),
        )

    @classmethod
    async def open(cls, cluster: Cluster) -> KueueGangs:
        version = await served_version(cluster.api, GROUP, VERSIONS)
        if not version:
            raise NOT_THERE
        return cls(cluster, version)

    def _see(self, workload: Conditioned, is_there: bool) -> None:
        about = workload.metadata
        if not is_there:
            self._workloads.pop((about.namespace, about.name), None)
        elif about.name.startswith(f"{self._settings.name}-"):
            self._workloads[about.namespace, about.name] = workload
            quota = next((one for one in workload.status.conditions if one.type == "QuotaReserved"), None)
            if quota is not None and quota.status != "True" and NEVER in quota.message and LATER not in quota.message:
                self._refuse(about.name, f"its Kueue queue can never take it: {in_words(quota.message)}")

    def _see_flavor(self, flavor: Flavor, is_there: bool) -> None:
        if is_there:
            self._flavors[flavor.metadata.name] = flavor
        else:
            self._flavors.pop(flavor.metadata.name, None)

    # ------------------------------------------------------------------------------------------------------ starting

    def prepare(self, pod: Json, order: Launch, rank: int) -> None:
        """It says by labels what kind of node it goes to: so Kueue counts it to the flavor of that node."""
        about = pod["metadata"]
        about["labels"] |= {
            QUEUE: filled(self._settings.queue, order.project),
            NAME: gang_name(self._settings, order.attempt),
        }
        about["annotations"][COUNT] = str(len(order.places))
        labels = self._labels_of(order.places[rank].node)
        keys = {key for flavor in self._flavors.values() for key in flavor.spec.node_labels}
        selector = pod["spec"].get("nodeSelector", {})
        pod["spec"]["nodeSelector"] = {**selector, **{key: labels[key] for key in sorted(keys) if key in labels}}
        pod["spec"]["schedulingGates"] = GATES

    def release(self, pod: Pod, node: str) -> Json | None:
        """When ours is the last gate. What was made before there was a queue does not wait for it. Where Kueue has
        chosen the node (topology-aware scheduling), it stays."""
        if QUEUE not in pod.metadata.labels:
            return super().release(pod, node)
        if not is_gated(pod) or len(pod.spec.scheduling_gates) > 1 or MANAGED not in pod.metadata.labels:
            return None
        if HOSTNAME in pod.spec.node_selector:
            return {"spec": OPEN}
        return {"spec": {**OPEN, "affinity": bound(node)}}

    def obstacle(self, pod: Pod, node: str) -> str:
        if QUEUE not in pod.metadata.labels:
            return ""
        if not is_gated(pod):
            return self._contradiction(pod, node)
        if MANAGED not in pod.metadata.labels:
            return NOT_MANAGED
        workload = self._workloads.get((pod.metadata.namespace, pod.metadata.labels.get(NAME, "")))
        queue = f"the Kueue queue {pod.metadata.labels.get(QUEUE, '')}"
        states = {one.type: one for one in workload.status.conditions} if workload is not None else {}
        quota = states.get("QuotaReserved")
        if quota is not None and quota.status != "True":
            return f"it waits for quota of {queue}: {in_words(quota.message)}"
        if quota is not None and "Admitted" not in states:
            return f"it has quota of {queue}, and waits for the admission checks of that queue"
        return f"it waits for its turn in {queue}"

    def _contradiction(self, pod: Pod, node: str) -> str:
        """Where no flavor describes the node, Kueue takes another one, and then wants its labels."""
        labels = self._labels_of(node)
        wanted = [f"{key}={value}" for key, value in pod.spec.node_selector.items() if labels.get(key) != value]
        if not wanted or not labels or HOSTNAME in pod.spec.node_selector:
            return ""
        return f"Kueue wants it on a node with {', '.join(wanted)}, which {node} is not: no flavor describes {node}"

    async def dissolve(self, attempt: AttemptId, pod: Pod) -> None:
        """Kueue keeps the pods of a group that did not succeed for as long as there is a Workload."""
        if NAME not in pod.metadata.labels:
            return
        name = gang_name(self._settings, attempt)
        await delete_object(self._api, f"{self._root}/namespaces/{pod.metadata.namespace}/workloads/{name}")

    # -------------------------------------------------------------------------------------------------------- doctor

    @staticmethod
    async def check(api: Api, settings: KubernetesSettings, namespace: str) -> list[Finding]:
        """Is it there, is the queue, and does it take pods of this namespace?"""
        version = await served_version(api, GROUP, VERSIONS)
        if not version:
            return [Finding("kueue", "fail", NOT_THERE.message, NOT_THERE.hint)]
        if TENANT in settings.queue:
            return [Finding("kueue", "ok", "it is there; `ffd why` tells when a tenant has no queue")]
        path = f"/apis/{GROUP}/{version}/namespaces/{namespace}/localqueues/{settings.queue}"
        try:
            queue = await api.call("GET", path, Conditioned)
        except Refused as error:
            if error.status != 404:
                raise
            hint = "create a LocalQueue of that name there, or set kubernetes.queue"
            return [Finding("kueue", "fail", f"the namespace {namespace} has no queue {settings.queue}", hint)]
        stopped = [one.message for one in queue.status.conditions if one.type == "Active" and one.status != "True"]
        if stopped:
            return [Finding("kueue", "fail", f"the queue {settings.queue} takes nothing: {stopped[0]}", "")]
        return [Finding("kueue", "ok", f"the queue {settings.queue} of the namespace {namespace} takes pods")]


def in_words(message: str) -> str:
    """Each thing that Kueue lacks, once; what is not known here as Kueue says it."""
    found: list[tuple[int, str]] = []
    for pattern, ours in SAYS:
        found += [(one.start(), one.expand(ours)) for one in re.finditer(pattern, message)]
    return ", ".join(dict.fromkeys(said for _, said in sorted(found))) or message
