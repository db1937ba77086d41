"""Volumes that belong to one zone."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import anyio
import anyio.lowlevel

from ffd.testing._polling import next_poll

ZONE = "topology.kubernetes.io/zone"


def zonal_volume(namespace: str, claim: str, zone: str, phase: str = "Bound") -> dict[str, Any]:
    terms = [{"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}]
    spec = {
        "claimRef": {"namespace": namespace, "name": claim},
        "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
    }
    return {"metadata": {"name": f"{namespace}-{claim}-{zone}"}, "spec": spec, "status": {"phase": phase}}


async def eventually(condition: Callable[[], object]) -> None:
    with anyio.fail_after(20):
        while not condition():
            await next_poll()
