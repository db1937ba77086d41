"""Test stored secrets on a real API server. `test_real_stacks` passes one to real containers."""

import asyncio
import base64
from pathlib import Path
from typing import Any

import msgspec
import pytest
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.kubelet_scripts import CONFIG
from support.kubernetes.kubernetes_world import A, KubernetesWorld, real_world
from support.kubernetes.secret_objects import VALUE, objects

from ffd.core.reports import LaunchFailed
from ffd.testing.conformance.runtime import Watched, Wish, attempt_of, opened
from ffd.testing.polling import next_poll

pytestmark = pytest.mark.safety


def set_up(plane: ControlPlane, directory: Path) -> Path:
    plane.kubectl("apply", "-k", str(CONFIG))
    plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
    return plane.write_daemon_kubeconfig(directory / "kubeconfig-of-ffd")


async def failure(watched: Watched, order: Any) -> str:
    def messages(reports: list[Any]) -> list[str]:
        return [each.message for each in reports if isinstance(each, LaunchFailed) and each.attempt == order.attempt]

    await watched.launch(order)
    await watched.until(lambda reports: bool(messages(reports)))
    return messages(watched.reports)[0]


@pytest.mark.timeout(300)
def test_each_pod_gets_a_secret_that_is_deleted_with_it(tmp_path: Path) -> None:
    try:
        plane = ControlPlane(tmp_path)
    except NotInstalled as error:
        pytest.skip(str(error))

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, secrets=("own", "ffd-*")) as world:
            await check_secrets(plane, world)

    with plane:
        kubeconfig = set_up(plane, tmp_path)
        asyncio.run(scenario())


async def check_secrets(plane: ControlPlane, world: KubernetesWorld) -> None:
    def order(attempt: Any, own: str = "own/key") -> Any:
        launch = world.order(attempt, Wish(waits=True), 2)
        return msgspec.structs.replace(launch, secrets={"KEY": "a/b", "OWN": own}, secret_values={"KEY": VALUE})

    async with opened(world) as watched:
        assert "belong to other tasks" in await failure(watched, order(attempt_of("other"), "ffd-stored-1/KEY"))
        denied = order(attempt_of("denied"))
        message = await failure(watched, denied)
        assert "apply config/kubernetes/secrets" in message and not watched.runtime.degraded()
        plane.kubectl("apply", "-k", str(CONFIG / "secrets"))
        # Create the pods but no Secrets, like a leader that crashes in between.
        await watched.runtime._creator.create(order(A), (0, 1), dict)
    assert not objects(plane, "secrets")
    async with opened(world) as watched:
        for _ in range(2):
            await watched.launch(order(A))
        await watched.started(A, 2)
        pods = [pod for pod in objects(plane, "pods") if pod["metadata"]["name"].startswith("ffd-7-a-")]
        secrets = {each["metadata"]["name"]: each for each in objects(plane, "secrets")}
        encoded = base64.b64encode(VALUE.encode()).decode()
        assert len(secrets) == len(pods) == 2 and "s3cr3t" not in repr(pods) and encoded not in repr(pods)
        for pod in pods:
            env = {each["name"]: each for each in pod["spec"]["containers"][0]["env"]}
            reference = env["KEY"]["valueFrom"]["secretKeyRef"]
            assert secrets[reference["name"]]["data"] == {reference["key"]: encoded}
            assert env["OWN"]["valueFrom"] == {"secretKeyRef": {"name": "own", "key": "key"}}
            assert env["FFD_SECRET_NAMES"]["value"] == "KEY,OWN"
        await watched.runtime.stop(A, 2, 0, "test")
        await watched.exits(A, 2)
        await watched.runtime.forget([A])
        async with asyncio.timeout(60):
            while await asyncio.to_thread(objects, plane, "secrets"):
                await next_poll()
