"""Test the leader's label against a fake API server. `test_control_plane.py` fails over on a real one."""

import os
from unittest import mock

import pytest
from support.kubernetes.kubernetes_world import KubernetesWorld, in_cluster, with_settings

from ffd.testing.conformance.runtime import opened

pytestmark = pytest.mark.process


@in_cluster
async def test_the_leader_takes_the_label_only_from_its_own_head_nodes(world: KubernetesWorld) -> None:
    def add(name: str, labels: dict[str, str]) -> None:
        metadata = {"name": name, "namespace": "ffd", "uid": name, "labels": labels}
        pod = {"metadata": metadata, "spec": {"containers": []}, "status": {"phase": "Pending"}}
        world.api.change(f"/api/v1/namespaces/ffd/pods/{name}", pod)

    def labels() -> list[str | None]:
        return [pod["metadata"].get("labels", {}).get("ffd/leader") for pod in world.api.pods()]

    add("former", {"ffd/leader": "ffd"})
    add("own", {})
    add("another-release", {"ffd/leader": "other"})
    with_settings(world, label_leader=True)
    with mock.patch.dict(os.environ, HOSTNAME="own.ffd-head.ffd.svc"):
        async with opened(world) as watched:
            await watched.runtime.list()
            await world.api.until(lambda: labels() == [None, "ffd", "other"])
