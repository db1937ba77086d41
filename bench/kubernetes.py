"""Benchmark the Kubernetes runtime on a real control plane with 1,000 fake nodes.

The nodes run no containers, so pods either succeed immediately or run forever.

It measures how soon a pod is created, and how soon a killed daemon is back. No pod calls the daemon. The baseline
client makes the same API calls without scheduling or storing anything. `pod_cost` measures throughput.
"""

import asyncio
import logging
import multiprocessing
import ssl
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from itertools import pairwise
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, NamedTuple

import aiohttp
import msgspec

from bench.daemon import Daemon, document, scratch
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Place
from ffd.core.spec import Resources
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

sys.path.append(str(Path(__file__).parents[1] / "tests"))

from support.kubernetes.control_plane import TOKEN, ControlPlane, NotInstalled
from support.kubernetes.fake_nodes import FakeNodes, Json, Life
from support.kubernetes.kubernetes_world import TASK_ADDRESS
from support.kubernetes.launches import command_of

NODES_COUNT = 1000
CHAIN_COUNT, SUBMITS_COUNT = 200, 200
RUNNING_COUNT, KILLS_COUNT = 5000, 3
MAX_CONCURRENT_CALLS = 32  # The baseline client uses the same concurrency limit as the daemon.
PODS = "/api/v1/namespaces/default/pods"
SETTINGS = KubernetesSettings(name="bare", image="any")
GPU = {"resources": {"gpus": 1}}
END, WAIT = {"command": ["true"], **GPU}, {"command": ["wait"], **GPU}
POLL_INTERVAL_S = 0.01


class Meta(msgspec.Struct, rename="camel"):
    name: str = ""
    resource_version: str = ""


class Status(msgspec.Struct, frozen=True):
    phase: str = ""


class Pod(msgspec.Struct):
    metadata: Meta
    status: Status = Status()


class Event(msgspec.Struct):
    type: str
    object: Pod


class Latencies(NamedTuple):
    """Pod creation latencies, measured from submission and from the exit of the upstream pod."""

    after_submit_s: list[float]
    after_upstream_s: list[float]


class BaselineClient:
    """A minimal Kubernetes client that serves as the baseline and also observes the daemon's pods.

    Attributes:
        at_s: The time at which each pod was first seen in each phase. Pods are in creation order.
    """

    def __init__(self, http: aiohttp.ClientSession) -> None:
        self.at_s: dict[str, dict[str, float]] = {}
        self.counts: Counter[str] = Counter()  # The number of pods that have reached each phase.
        self._http = http
        self._waiting: dict[tuple[str, str], asyncio.Future[None]] = {}
        self._semaphore = asyncio.Semaphore(MAX_CONCURRENT_CALLS)

    async def call(self, method: str, path: str, body: Any = None, content_type: str = "application/json") -> bytes:
        data = None if body is None else msgspec.json.encode(body)
        async with (
            self._semaphore,
            self._http.request(method, path, data=data, headers={"Content-Type": content_type}) as response,
        ):
            response.raise_for_status()
            return await response.read()

    async def watch(self) -> None:
        """Record pod phase changes, reconnecting whenever the API server closes the watch."""
        version = msgspec.json.decode(await self.call("GET", f"{PODS}?limit=1"), type=Pod).metadata.resource_version
        decode_event = msgspec.json.Decoder(Event).decode
        while True:
            async with self._http.get(f"{PODS}?watch=1&resourceVersion={version}") as stream:
                rest = b""
                async for chunk in stream.content.iter_any():
                    *lines, rest = (rest + chunk).split(b"\n")
                    for event in map(decode_event, lines):
                        version = event.object.metadata.resource_version
                        self._record_phase(event.object.metadata.name, event.type, event.object.status.phase)

    def _record_phase(self, name: str, change: str, phase: str) -> None:
        phase, known = "gone" if change == "DELETED" else phase, self.at_s.setdefault(name, {})
        if phase not in known:
            known[phase] = time.perf_counter()
            self.counts[phase] += 1
            waiting = self._waiting.pop((name, phase), None)
            if waiting is not None:
                waiting.set_result(None)

    async def reached(self, name: str, phase: str) -> float:
        """Wait for a pod to reach `phase`, and return the time at which it did."""
        if phase not in self.at_s.get(name, {}):
            self._waiting[name, phase] = asyncio.get_running_loop().create_future()
            await self._waiting[name, phase]
        return self.at_s[name][phase]

    async def all_reached(self, phase: str, count: int) -> None:
        while self.counts[phase] < count:
            await asyncio.sleep(POLL_INTERVAL_S)

    async def run_pod(self, number: int) -> str:
        """Create a pod, read its log, wait for it to succeed and return its name."""
        launch = Launch(
            AttemptId(number, "bare", 0, 1),
            "bare.1",
            "bench",
            (Place(f"node-{number % NODES_COUNT:04d}"),),
            argv=("true",),
            resources=Resources(gpu_count=1),
        )
        pod = pod_of(SETTINGS, launch, 0, {})
        field = {"key": "metadata.name", "operator": "In", "values": [launch.places[0].node]}
        terms = {"nodeSelectorTerms": [{"matchFields": [field]}]}
        pod["spec"]["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
        name: str = pod["metadata"]["name"]
        await self.call("POST", PODS, pod)
        await self.reached(name, "Running")
        async with self._http.get(f"{PODS}/{name}/log?follow=true&timestamps=true") as log:
            await log.read()
        await self.reached(name, "Succeeded")
        return name

    async def delete_pod(self, name: str) -> None:
        await self.call("DELETE", f"{PODS}/{name}", {"gracePeriodSeconds": 0})
        content_type = "application/merge-patch+json"
        await self.call("PATCH", f"{PODS}/{name}", {"metadata": {"finalizers": None}}, content_type)

    async def latencies(self, first: int) -> Latencies:
        """Run pods in sequence and measure their creation latencies."""
        after_submit_s, names = [], []
        for number in range(first, first + CHAIN_COUNT):
            start = time.perf_counter()
            names.append(await self.run_pod(number))
            after_submit_s.append(self.at_s[names[-1]]["Pending"] - start)
        for name in names:
            await self.delete_pod(name)
        return Latencies(after_submit_s, self.between(names))

    def between(self, names: list[str]) -> list[float]:
        """Return the delays between each pod's success and the creation of the next pod."""
        phase_times = [self.at_s[name] for name in names]
        return [after["Pending"] - before["Succeeded"] for before, after in pairwise(phase_times)]


async def daemon_latencies(client: Client, pods: BaselineClient) -> Latencies:
    after_submit_s = []
    for _ in range(SUBMITS_COUNT):
        start = time.perf_counter()
        after_submit_s.append(await next_pod(client, pods) - start)
    tasks = {f"t{k}": {**END, "needs": [f"t{k - 1}"] if k else []} for k in range(CHAIN_COUNT)}
    workflow = (await client.submit(document("chain", tasks))).workflow
    names = [f"ffd-{workflow}-t{k}-0-1-0" for k in range(CHAIN_COUNT)]
    await pods.reached(names[-1], "gone")
    return Latencies(after_submit_s, pods.between(names))


async def next_pod(client: Client, pods: BaselineClient) -> float:
    """Submit one task, wait until its pod is deleted, and return the pod's creation time."""
    workflow = (await client.submit(document("one", {"t": END}))).workflow
    name = f"ffd-{workflow}-t-0-1-0"
    await pods.reached(name, "gone")
    return pods.at_s[name]["Pending"]


async def restart_s(daemon: Daemon, pods: BaselineClient) -> float:
    """Measure the time from `kill -9` to the next new pod, which includes adopting all running pods."""
    start = time.perf_counter()
    daemon.kill()
    await daemon.start()
    async with daemon.client() as client:
        return await next_pod(client, pods) - start


# -------------------------------------------------------------------------------------------------------- cluster setup


def behave(pod: Json) -> Life:
    return Life(waits=command_of(pod["spec"]["containers"][0]) == WAIT["command"])


def run_nodes(server: str, certificate: Path, are_ready: Any, count: int) -> None:
    """Serve the fake nodes until this subprocess is killed.

    Logging is disabled to hide the errors caused by log readers that disconnect.
    """
    logging.disable()

    async def run() -> None:
        async with FakeNodes(server, behave, TOKEN, certificate) as nodes:
            await nodes.add(count)
            are_ready.set()
            await asyncio.Event().wait()

    asyncio.run(run())


@contextmanager
def fake_cluster(directory: str, nodes_count: int) -> Iterator[ControlPlane | None]:
    """Run a real control plane with fake nodes. Provide None if it is not installed."""
    try:
        started = ControlPlane(Path(mkdtemp(dir=directory)))
    except NotInstalled as error:
        print(f"skipped: {error}")
        yield None
        return
    with started as plane:
        plane.kubectl("wait", "--for=create", "--timeout=60s", "serviceaccount/default")
        process = multiprocessing.get_context("spawn")
        are_ready = process.Event()
        arguments = (plane.server, plane.certificate, are_ready, nodes_count)
        nodes = process.Process(target=run_nodes, args=arguments, daemon=True)
        nodes.start()
        are_ready.wait()
        yield plane
        nodes.kill()


@asynccontextmanager
async def baseline_client(plane: ControlPlane) -> AsyncIterator[BaselineClient]:
    context = ssl.create_default_context(cafile=plane.certificate)
    context.set_ecdh_curve("prime256v1")  # A slower group in the host's configuration must not slow the baseline.
    tls = aiohttp.TCPConnector(ssl=context, limit=0, keepalive_timeout=75)
    timeout = aiohttp.ClientTimeout(total=None)
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with aiohttp.ClientSession(plane.server, headers=headers, connector=tls, timeout=timeout) as http:
        client = BaselineClient(http)
        async with asyncio.TaskGroup() as group:  # If the watch fails, the benchmark must not wait forever.
            watching = group.create_task(client.watch())
            yield client
            watching.cancel()


def configured_daemon(plane: ControlPlane, directory: str) -> Daemon:
    config = Path(directory) / "ffd.toml"
    config.write_text(
        f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "{TASK_ADDRESS}"\n[telemetry]\nlog_level = "error"\n'
        f'[kubernetes]\nkubeconfig = "{plane.kubeconfig}"\nimage = "any"\nsidecar_image = "ffd"\n'
    )
    return Daemon(Path(mkdtemp(dir=directory)), "--config", str(config))


async def measure(plane: ControlPlane, directory: str) -> None:
    daemon = configured_daemon(plane, directory)
    await daemon.start()
    try:
        async with baseline_client(plane) as pods:
            await measure_all(daemon, pods)
    finally:
        daemon.kill()


async def measure_all(daemon: Daemon, pods: BaselineClient) -> None:
    async with daemon.client() as client:
        show(latency_rows(await pods.latencies(1_000_000), await daemon_latencies(client, pods)))
    empty_s = max([await restart_s(daemon, pods) for _ in range(KILLS_COUNT)])
    async with daemon.client() as client:
        running = pods.counts["Running"]
        await client.submit(document("long", {"work": {**WAIT, "foreach": list(range(RUNNING_COUNT))}}))
        await pods.all_reached("Running", running + RUNNING_COUNT)
    full_s = max([await restart_s(daemon, pods) for _ in range(KILLS_COUNT)])
    label = f"kill -9 with {RUNNING_COUNT:,} running pods to the next new pod"
    show(
        [
            (label, f"{full_s:.1f} s", verdict(full_s, 10, 4, less=True)),
            ("kill -9 with no running pods to the next new pod", f"{empty_s:.1f} s", ""),
        ]
    )


def latency_rows(baseline: Latencies, measured: Latencies) -> list[tuple[str, str, str]]:
    rows = []
    for label, baseline_samples, samples in zip(("submit", "upstream exit"), baseline, measured, strict=True):
        for name, quantile in (("p50", 0.5), ("p99", 0.99)):
            baseline_ms, value = [
                sorted(waits)[int(len(waits) * quantile)] * 1000 for waits in (baseline_samples, samples)
            ]
            outcome = verdict(value, 50, 15, less=True) if name == "p99" else ""
            rows.append(
                (f"{label} -> pod created, {name}", f"{value:.1f} ms", f"baseline: {baseline_ms:.1f} ms  {outcome}")
            )
    return rows


def main() -> None:
    with scratch() as directory, fake_cluster(directory, NODES_COUNT) as plane:
        if plane is not None:
            asyncio.run(measure(plane, directory))
