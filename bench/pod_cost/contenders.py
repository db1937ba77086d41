"""Three ways to run the same pods: a minimal client, Indexed Jobs and ffd."""

import asyncio
import itertools
from typing import NamedTuple

from bench.daemon import Daemon, document
from bench.kubernetes import PODS, Json
from bench.pod_cost.cluster import Cluster
from bench.pod_cost.nodes import LONG, SHORT
from ffd.client.client import Client
from ffd.plugins.runtime.kubernetes.gangs.gang_ffd import node_affinity

JOBS = "/apis/batch/v1/namespaces/default/jobs"


class Work(NamedTuple):
    """A gang that runs until the benchmark ends it, or a fan-out whose pods succeed at once."""

    size: int
    gpus: int
    is_gang: bool = True

    @property
    def script(self) -> str:
        return LONG if self.is_gang else SHORT

    def bare_spec(self) -> Json:
        resources = {"limits": {"nvidia.com/gpu": self.gpus}}
        container = {"name": "task", "image": "any", "command": ["sh", "-c", self.script], "resources": resources}
        return {"restartPolicy": "Never", "automountServiceAccountToken": False, "containers": [container]}


class MinimalClient:
    """A client that creates bare pods on nodes of its choice, with no Service, finalizers, logs or stored state."""

    name = "minimal client"

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._pods = cluster.pods
        self._numbers = itertools.count()
        self._paths: list[list[str]] = []  # The objects of each piece of work, oldest first.

    async def start(self, work: Work) -> None:
        names = [f"bare-{next(self._numbers)}" for _ in range(work.size)]
        nodes = itertools.cycle(f"node-{number:04d}" for number in range(self._cluster.nodes_count))
        pods = [
            {"metadata": {"name": name}, "spec": {**work.bare_spec(), "affinity": node_affinity(next(nodes))}}
            for name in names
        ]
        await asyncio.gather(*[self._pods.call("POST", PODS, pod) for pod in pods])
        self._paths.append([f"{PODS}/{name}" for name in names])

    async def restart(self, gang: Work) -> None:
        await self._pods.all_reached("Failed", 1)
        await self.remove_oldest()
        await self._pods.all_reached("Failed", gang.size)
        await self.start(gang)

    async def queue(self, gang: Work) -> None:
        """Do nothing, because `hand_over` starts the gang."""

    async def hand_over(self, gang: Work) -> None:
        await self._pods.all_reached("Succeeded", gang.size)
        await self.start(gang)

    async def remove_oldest(self) -> None:
        options = {"propagationPolicy": "Background"}
        await asyncio.gather(*[self._pods.call("DELETE", path, options) for path in self._paths.pop(0)])


class IndexedJobs(MinimalClient):
    """The same client with one Indexed Job in place of the pods. The controllers may send 1,000 requests a second."""

    name = "Indexed Job"

    async def start(self, work: Work) -> None:
        name = f"job-{next(self._numbers)}"
        spec = {
            "completionMode": "Indexed",
            "completions": work.size,
            "parallelism": work.size,
            "backoffLimit": 0,
            "template": {"spec": work.bare_spec()},
        }
        await self._pods.call("POST", JOBS, {"metadata": {"name": name}, "spec": spec})
        self._paths.append([f"{JOBS}/{name}"])


class Ffd:
    name = "ffd"

    def __init__(self, daemon: Daemon, client: Client) -> None:
        self.daemon = daemon
        self._client = client

    async def start(self, work: Work) -> None:
        task: Json = {"run": work.script, "resources": {"gpus": work.gpus}, "retry": 3}
        if not work.is_gang:
            task["foreach"] = list(range(work.size))
        elif work.size > 1:
            task["gang"] = work.size
        await self._client.submit(document("cost", {"t": task}))

    queue = start

    async def restart(self, gang: Work) -> None:
        """Leave it to the daemon."""

    async def hand_over(self, gang: Work) -> None:
        """Leave it to the daemon."""

    async def remove_oldest(self) -> None:
        """Leave it to the daemon."""
