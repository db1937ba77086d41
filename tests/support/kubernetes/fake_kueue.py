"""Simulate Kueue on the fake API server.

There is one queue with a GPU quota. Pod groups are admitted as a unit, and workloads with a priority class preempt
workloads without one.

    kueue = FakeKueue(api, gpus=16)

The status messages match Kueue's. `test_real_kueue` runs the same checks against a real Kueue.
"""

import json
from collections import Counter
from hashlib import sha256
from typing import Any

from support.kubernetes.fake_api import FakeApi, merged

Json = dict[str, Any]
GROUP = "kueue.x-k8s.io"
ROOT = f"/apis/{GROUP}/v1beta2"
GATES = [f"{GROUP}/admission", f"{GROUP}/topology"]
FINALIZER = f"{GROUP}/managed"
ROLE_HASH = f"{GROUP}/role-hash"
FLAVOR = {
    "metadata": {"name": "h100", "uid": "h100"},
    "spec": {"nodeLabels": {"nvidia.com/gpu.product": "NVIDIA-H100-80GB-HBM3"}},
}

PREEMPTED = (
    "Preempted to accommodate a workload (UID: 1, JobUID: 2) due to prioritization in the ClusterQueue; preemptor "
    "path: /gpus; preemptee path: /gpus"
)


def gpus_of(pod: Json) -> int:
    return sum(
        int(container.get("resources", {}).get("limits", {}).get("nvidia.com/gpu", 0))
        for container in pod["spec"]["containers"]
    )


class FakeKueue:
    def __init__(self, api: FakeApi, gpus: int, queue: str = "default") -> None:
        self.gpus = gpus
        self._api = api
        api.groups[GROUP] = ["v1beta1", "v1beta2"]
        api.webhooks.append(self._admit_pod)
        api.controllers.append(self._on_change)
        api.change(f"{ROOT}/resourceflavors/h100", FLAVOR)
        api.change(
            f"{ROOT}/namespaces/ffd/localqueues/{queue}",
            {"metadata": {"name": queue, "namespace": "ffd", "uid": queue}},
        )

    @staticmethod
    def _admit_pod(pod: Json) -> None:
        metadata = pod["metadata"]
        if f"{GROUP}/queue-name" in metadata.get("labels", {}):
            metadata["labels"][f"{GROUP}/managed"] = "true"
            containers = [
                (each.get("resources", {}).get("requests"), each.get("ports")) for each in pod["spec"]["containers"]
            ]
            shape = json.dumps([pod["spec"].get("nodeSelector"), containers])
            metadata.setdefault("annotations", {}).setdefault(ROLE_HASH, sha256(shape.encode()).hexdigest()[:8])
            metadata["finalizers"] = [*metadata.get("finalizers", []), FINALIZER]
            pod["spec"]["schedulingGates"] = [
                *pod["spec"].get("schedulingGates", []),
                *[{"name": gate} for gate in GATES],
            ]

    # -------------------------------------------------------------------------------------------------------- groups

    def _on_change(self, path: str, item: Json) -> None:
        if "/pods/" in path and FINALIZER in item["metadata"].get("finalizers", []):
            self._ensure_workload(group_of(item))
            self._admit()
        elif "/workloads/" in path and path not in self._api.objects:
            for pod_path, pod in self._members(item["metadata"]["name"]):
                self._api.change(pod_path, without_finalizer(pod))
                if pod_path in self._api.objects:
                    self._api.delete(pod_path)
            self._admit()

    def _members(self, group: str) -> list[tuple[str, Json]]:
        pods = [entry for entry in self._api.objects.items() if "/pods/" in entry[0]]
        return [
            entry
            for entry in pods
            if FINALIZER in entry[1]["metadata"].get("finalizers", []) and group_of(entry[1]) == group
        ]

    def _ensure_workload(self, group: str) -> None:
        """Create a group's Workload once all its pods exist. Until then, remove the finalizer from deleted pods."""
        members = self._members(group)
        path = f"{ROOT}/namespaces/ffd/workloads/{group}"
        runnable = [pod for _, pod in members if "deletionTimestamp" not in pod["metadata"]]
        count = int(members[0][1]["metadata"].get("annotations", {}).get(f"{GROUP}/pod-group-total-count", 1))
        if path not in self._api.objects:
            pod_sets = Counter(pod["metadata"]["annotations"][ROLE_HASH] for pod in runnable)
            if len(runnable) == count and len(pod_sets) <= 8:
                spec = {"podSets": [{"name": name, "count": size} for name, size in pod_sets.items()]}
                metadata = {"name": group, "namespace": "ffd", "uid": members[0][1]["metadata"]["uid"]}
                self._api.change(path, {"metadata": metadata, "spec": spec, "status": {"conditions": []}})
            for pod_path, pod in members:
                if "deletionTimestamp" in pod["metadata"]:
                    self._api.change(pod_path, without_finalizer(pod))

    def _admit(self) -> None:
        """Admit pending workloads in order while quota remains. Workloads with a priority class may preempt others."""
        for path, workload in list(self._api.objects.items()):
            if (
                "/workloads/" not in path
                or has_condition(workload, "QuotaReserved")
                or has_condition(workload, "Evicted")
            ):
                continue
            group = workload["metadata"]["name"]
            members = self._members(group)
            if not members or any("deletionTimestamp" in pod["metadata"] for _, pod in members):
                continue
            requested = sum(gpus_of(pod) for _, pod in members)
            shortfall = self._used() + requested - self.gpus
            if shortfall <= 0:
                self._set_condition(path, "QuotaReserved", "True", "")
                self._set_condition(path, "Admitted", "True", "")
                for pod_path, pod in members:
                    gates = [gate for gate in pod["spec"]["schedulingGates"] if gate["name"] not in GATES]
                    change = {"spec": {"schedulingGates": gates, "nodeSelector": FLAVOR["spec"]["nodeLabels"]}}
                    self._api.change(pod_path, merged(self._api.objects[pod_path], change))
                continue
            reason = f"insufficient unused quota for nvidia.com/gpu in flavor h100, {shortfall} more needed"
            if requested > self.gpus:
                requests = f"previously considered podsets requests (0) + current podset request ({requested})"
                reason = (
                    f"insufficient quota for nvidia.com/gpu in flavor h100, {requests} > maximum capacity ({self.gpus})"
                )
            self._set_condition(
                path, "QuotaReserved", "False", f"couldn't assign flavors to pod set 1a2b3c4d: {reason}"
            )
            if f"{GROUP}/priority-class" in members[0][1]["metadata"]["labels"]:
                self._preempt()

    def _used(self) -> int:
        admitted = [
            item["metadata"]["name"]
            for path, item in self._api.objects.items()
            if "/workloads/" in path and has_condition(item, "QuotaReserved")
        ]
        pods = [pod for group in admitted for _, pod in self._members(group)]
        return sum(gpus_of(pod) for pod in pods if pod["status"]["phase"] not in ("Succeeded", "Failed"))

    def _preempt(self) -> None:
        for path, workload in list(self._api.objects.items()):
            members = self._members(workload["metadata"]["name"]) if "/workloads/" in path else []
            if not members or not has_condition(workload, "Admitted") or has_condition(workload, "Evicted"):
                continue
            if f"{GROUP}/priority-class" in members[0][1]["metadata"]["labels"]:
                continue
            self._set_condition(path, "Evicted", "True", PREEMPTED)
            for pod_path, pod in members:
                condition = {
                    "type": "TerminationTarget",
                    "status": "True",
                    "reason": "WorkloadEvictedDueToPreempted",
                    "message": PREEMPTED,
                }
                self._api.change(pod_path, merged(pod, {"status": {"conditions": [condition]}}, is_strategic=True))
                self._api.delete(pod_path, 30)

    def _set_condition(self, path: str, kind: str, status: str, message: str) -> None:
        condition = {"type": kind, "status": status, "reason": "Any", "message": message}
        item = self._api.objects[path]
        changed = merged(item, {"status": {"conditions": [condition]}}, is_strategic=True)
        if changed != item:
            self._api.change(path, changed)


def group_of(pod: Json) -> str:
    return str(pod["metadata"]["labels"].get(f"{GROUP}/pod-group-name", f"pod-{pod['metadata']['name']}"))


def has_condition(item: Json, kind: str) -> bool:
    return any(
        condition["type"] == kind and condition["status"] == "True"
        for condition in item["status"].get("conditions", [])
    )


def without_finalizer(pod: Json) -> Json:
    return merged(
        pod, {"metadata": {"finalizers": [name for name in pod["metadata"]["finalizers"] if name != FINALIZER]}}
    )
