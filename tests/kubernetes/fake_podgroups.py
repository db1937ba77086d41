"""How the scheduler of Kubernetes treats PodGroups, on the fake API server: it binds all pods of one, or none.

`has_gate`: False drops the field of the pods without a word, as a server does whose feature gate is off.
"""

from __future__ import annotations

from typing import Any

from fake_api import NO_ROOM, FakeApi, merged

Json = dict[str, Any]
GROUP = "scheduling.k8s.io"


class FakePodGroups:
    def __init__(self, api: FakeApi, has_gate: bool = True, versions: tuple[str, ...] = ("v1", "v1beta1")) -> None:
        self.is_full = False
        self._api = api
        self._has_gate = has_gate
        api.groups[GROUP] = list(versions)
        api.webhooks.append(self._read)
        api.controllers.append(self._see)

    def _read(self, pod: Json) -> None:
        if not self._has_gate:
            pod["spec"].pop("schedulingGroup", None)

    def _see(self, path: str, item: Json) -> None:
        """A pod that was let go, or the group itself, may be the last one that was missing."""
        if "/podgroups/" in path:
            self._schedule(path)
        elif "/pods/" in path and item["spec"].get("schedulingGroup"):
            namespace = item["metadata"]["namespace"]
            name = item["spec"]["schedulingGroup"]["podGroupName"]
            self._schedule(f"/apis/{GROUP}/v1beta1/namespaces/{namespace}/podgroups/{name}")

    def _schedule(self, path: str) -> None:
        group = self._api.objects.get(path)
        if group is None:
            return
        pods = [one for one in self._api.objects.items() if "/pods/" in one[0] and is_ready(one[1], group)]
        if len(pods) < group["spec"]["schedulingPolicy"]["gang"]["minCount"]:
            return
        said = {"type": "PodGroupInitiallyScheduled", "status": "True", "reason": "Scheduled", "message": ""}
        if self.is_full:
            lacks = "minCount (2) cannot be satisfied: 1 scheduled, 0 remaining"
            said |= {"status": "False", "reason": "Unschedulable", "message": f"0/1 placements are available, {lacks}"}
        if group.get("status", {}).get("conditions") != [said]:
            self._api.change(path, merged(group, {"status": {"conditions": [said]}}))
        for pod_path, pod in pods:
            terms = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            node = terms["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]
            change = {"status": {"conditions": [NO_ROOM]}} if self.is_full else {"spec": {"nodeName": node}}
            if merged(pod, change) != pod:
                self._api.change(pod_path, merged(pod, change))


def is_ready(pod: Json, group: Json) -> bool:
    """One of the group that may be bound, or was."""
    spec, about = pod["spec"], pod["metadata"]
    is_member = spec.get("schedulingGroup") == {"podGroupName": group["metadata"]["name"]}
    return is_member and not spec.get("schedulingGates") and not about.get("deletionTimestamp")
