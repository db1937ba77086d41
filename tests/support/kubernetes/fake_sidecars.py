"""Send the logs of a fake cluster's running pods to real daemons, as their sidecars would."""

import base64
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

import aiohttp
import anyio

from ffd.runner.sidecar.shipper import ROUTE
from support.e2e.harness import RealDaemon
from support.kubernetes.kubernetes_world import KubernetesWorld

INTERVAL_S = 0.1
SILENCE = aiohttp.ClientTimeout(total=1)  # A frozen daemon never answers.


@asynccontextmanager
async def sending_logs(world: KubernetesWorld, daemons: Sequence[RealDaemon]) -> AsyncIterator[None]:
    """Offer each pod's whole log to every daemon, again and again."""
    async with anyio.create_task_group() as group:
        for daemon in daemons:
            group.start_soon(_send_all, world, daemon.address.removeprefix("unix:"))
        yield
        group.cancel_scope.cancel()


async def _send_all(world: KubernetesWorld, socket_path: str) -> None:
    async with aiohttp.ClientSession(connector=aiohttp.UnixConnector(socket_path), timeout=SILENCE) as http:
        while True:
            await anyio.sleep(INTERVAL_S)
            for pod in world.api.pods():
                if pod["metadata"]["name"] in world.nodes.running():
                    with suppress(aiohttp.ClientError, OSError):
                        await _send(world, http, pod)


async def _send(world: KubernetesWorld, http: aiohttp.ClientSession, pod: dict[str, Any]) -> None:
    env = {variable["name"]: variable.get("value") for variable in pod["spec"]["initContainers"][0]["env"]}
    data = "".join(f"{line}\n" for _, line in world.nodes.pod(pod["metadata"]["name"]).lines).encode()
    batch = {"rank": int(env["FFD_RANK"]), "data": base64.b64encode(data).decode()}
    batch["silent_ms"] = 0 if data else 3_600_000
    headers = {"Authorization": f"Bearer {await world.nodes.token_of(pod)}"}
    async with http.post(f"http://localhost{ROUTE}", json=batch, headers=headers):
        pass
