"""Volumes that belong to one zone."""

from typing import Any

ZONE = "topology.kubernetes.io/zone"


def zonal_volume(namespace: str, claim: str, zone: str, phase: str = "Bound") -> dict[str, Any]:
    terms = [{"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}]
    spec = {
        "claimRef": {"namespace": namespace, "name": claim},
        "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
    }
    return {"metadata": {"name": f"{namespace}-{claim}-{zone}"}, "spec": spec, "status": {"phase": phase}}
