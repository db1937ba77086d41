"""A real control plane with fake nodes, and the counters of what is asked of it."""

import asyncio
import multiprocessing
import re
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path

import aiohttp

from bench.kubernetes import BaselineClient, ControlPlane, baseline_client
from bench.pod_cost import nodes
from bench.sidecar_logs import CERTIFICATE

QUIET_S, QUIET_BYTES = 0.4, 1_000  # An idle control plane only renews a lease.
PUT_BYTES = re.compile(r"^etcd_debugging_mvcc_total_put_size_in_bytes (\S+)", re.MULTILINE)
REQUESTS = re.compile(rb'^apiserver_request_total\{.*,resource="(\w+)".*verb="(\w+)".*\} (\S+)', re.MULTILINE)


@dataclass(frozen=True)
class Cluster:
    plane: ControlPlane
    pods: BaselineClient
    nodes_count: int
    node_orders: Connection
    etcd: aiohttp.ClientSession

    def end_newest(self, count: int, exit_code: int) -> None:
        """Let the `count` pods exit that started last."""
        self.node_orders.send((count, exit_code))

    async def requests_count(self) -> float:
        """Count the API requests of all clients so far, including the scheduler, the controllers and the nodes."""
        rows = REQUESTS.findall(await self.pods.call("GET", "/metrics"))
        return sum(float(count) for resource, verb, count in rows if resource != b"leases" and verb != b"WATCH")

    async def written_bytes(self) -> float:
        async with self.etcd.get("/metrics") as response:
            return float(PUT_BYTES.findall(await response.text())[0])

    async def until_quiet(self) -> None:
        while True:
            before_bytes = await self.written_bytes()
            await asyncio.sleep(QUIET_S)
            if await self.written_bytes() - before_bytes < QUIET_BYTES:
                return


@asynccontextmanager
async def running_cluster(directory: Path, nodes_count: int) -> AsyncIterator[Cluster]:
    subprocess.run(CERTIFICATE.split(), cwd=directory, check=True, capture_output=True)
    with ControlPlane(directory, controllers=("endpoints-controller", "job-controller")) as plane:
        plane.kubectl("wait", "--for=create", "--timeout=120s", "serviceaccount/default")
        context = multiprocessing.get_context("spawn")
        orders, their_end = context.Pipe()
        arguments = (plane.server, plane.certificate, directory / "tls.crt", nodes_count, their_end)
        process = context.Process(target=nodes.serve, args=arguments, daemon=True)
        process.start()
        their_end.close()
        try:
            orders.recv()
            async with baseline_client(plane) as pods, aiohttp.ClientSession(plane.etcd) as etcd:
                yield Cluster(plane, pods, nodes_count, orders, etcd)
        finally:
            process.kill()
