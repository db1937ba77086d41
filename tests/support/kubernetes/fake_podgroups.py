"""Simulate PodGroup scheduling on the fake API server: either all pods in a group are bound, or none are.

With `has_gate=False`, the server silently drops each pod's `schedulingGroup` field, as a real server does when the
feature gate is disabled.
"""

from typing import Any

from support.kubernetes.fake_api import UNSCHEDULABLE, FakeApi, merged

Json = dict[str, Any]
GROUP = "scheduling.k8s.io"


class FakePodGroups:
    def __init__(self, api: FakeApi, has_gate: bool = True, versions: tuple[str, ...] = ("v1", "v1beta1")) -> None:
        self.is_full = False
        self._api = api
        self._has_gate = has_gate
        api.groups[GROUP] = list(versions)
        api.webhooks.append(self._mutate_pod)
        api.controllers.append(self._on_change)

    def _mutate_pod(self, pod: Json) -> None:
        if not self._has_gate:
            pod["spec"].pop("schedulingGroup", None)

    def _on_change(self, path: str, item: Json) -> None:
        """Try to schedule a group whenever the group or one of its pods changes."""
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
        pods = [entry for entry in self._api.objects.items() if "/pods/" in entry[0] and is_ready(entry[1], group)]
        if len(pods) < group["spec"]["schedulingPolicy"]["gang"]["minCount"]:
            return
        condition = {"type": "PodGroupInitiallyScheduled", "status": "True", "reason": "Scheduled", "message": ""}
        if self.is_full:
            reason = "minCount (2) cannot be satisfied: 1 scheduled, 0 remaining"
            condition |= {
                "status": "False",
                "reason": "Unschedulable",
                "message": f"0/1 placements are available, {reason}",
            }
        if group.get("status", {}).get("conditions") != [condition]:
            self._api.change(path, merged(group, {"status": {"conditions": [condition]}}))
        for pod_path, pod in pods:
            terms = pod["spec"]["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
            node = terms["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]
            change = {"status": {"conditions": [UNSCHEDULABLE]}} if self.is_full else {"spec": {"nodeName": node}}
            if merged(pod, change) != pod:
                self._api.change(pod_path, merged(pod, change))


def is_ready(pod: Json, group: Json) -> bool:
    """Return whether the pod belongs to the group and is schedulable or already bound."""
    spec, metadata = pod["spec"], pod["metadata"]
    is_member = spec.get("schedulingGroup") == {"podGroupName": group["metadata"]["name"]}
    return is_member and not spec.get("schedulingGates") and not metadata.get("deletionTimestamp")
