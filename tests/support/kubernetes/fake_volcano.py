"""Simulate Volcano on the fake API server, with one queue named `default` that admits and binds whole PodGroups.

`test_volcano` runs the same checks against this fake and the real scheduler.
"""

from typing import Any

from ffd.plugins.runtime.kubernetes.gangs.gang_volcano import GROUP, GROUP_NAME, ROOT, VERSION
from support.kubernetes.fake_api import FakeApi, merged

Json = dict[str, Any]
GPU = "nvidia.com/gpu"


class FakeVolcano:
    def __init__(self, api: FakeApi, gpus: int) -> None:
        self._api, self._gpus, self._is_scheduling = api, gpus, False
        api.groups[GROUP] = [VERSION]
        queue = {"metadata": {"name": "default"}, "spec": {"capability": {GPU: gpus}}, "status": {"state": "Open"}}
        api.change(f"{ROOT}/queues/default", queue)
        api.controllers.append(self._on_change)

    def _on_change(self, path: str, item: Json) -> None:
        if self._is_scheduling:
            return
        self._is_scheduling = True
        for group_path, group in list(self._api.objects.items()):
            if "/podgroups/" in group_path and group["spec"]["queue"] == "default":
                self._schedule(group_path, group)
        self._is_scheduling = False

    def _schedule(self, path: str, group: Json) -> None:
        if group.get("status", {}).get("phase") == "Running":
            return
        active = [pod for pod in self._api.pods() if pod["status"]["phase"] in ("Pending", "Running")]
        limits = [pod["spec"]["containers"][0]["resources"]["limits"] for pod in active if "nodeName" in pod["spec"]]
        metadata = group["metadata"]
        if sum(int(each.get(GPU, 0)) for each in (*limits, group["spec"]["minResources"])) > self._gpus:
            event = {
                "metadata": {"name": metadata["name"], "namespace": metadata["namespace"]},
                "involvedObject": {"kind": "PodGroup", "uid": metadata["uid"]},
                "type": "Normal", "reason": "Unschedulable",
                "message": f"queue resource quota insufficient: insufficient {GPU}",
            }  # fmt: skip
            self._api.change(f"/api/v1/namespaces/{metadata['namespace']}/events/{metadata['name']}", event)
            return
        members = [pod for pod in active if pod["metadata"]["annotations"].get(GROUP_NAME) == metadata["name"]]
        if sum("deletionTimestamp" not in pod["metadata"] for pod in members) < group["spec"]["minMember"]:
            return
        self._api.change(path, merged(group, {"status": {"phase": "Running"}}))
        for pod in members:
            terms = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            node = terms["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]
            pod_path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{pod['metadata']['name']}"
            self._api.change(pod_path, merged(pod, {"spec": {"nodeName": node}}))
