"""The runtime `kubernetes` on a real control plane, whose 1,000 nodes run nothing: pods end at once, or never.

Floor: a bare client, in turns with the daemon, that makes the same calls for the same pods. It makes a pod, watches it,
follows its log and lets go of it; it decides and stores nothing.
"""

from __future__ import annotations

import asyncio
import logging
import multiprocessing
import ssl
import statistics
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, NamedTuple

import aiohttp
import msgspec

from bench.daemon import Daemon, document, follow, scratch
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Place
from ffd.core.spec import Resources
from ffd.plugins.runtime.kubernetes.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings

sys.path.append(str(Path(__file__).parents[1] / "tests" / "kubernetes"))

from control_plane import TOKEN, ControlPlane, NotInstalled
from fake_nodes import FakeNodes, Json, Life

NODES_COUNT, PODS_COUNT, TURNS_COUNT = 1000, 1000, 3
CHAIN_COUNT, SUBMITS_COUNT = 200, 200
RUNNING_COUNT, KILLS_COUNT = 5000, 3
CALLS_COUNT = 32  # of the bare client at once, as many as the daemon's
PODS = "/api/v1/namespaces/default/pods"
SETTINGS = KubernetesSettings(name="bare", image="any")
GPU = {"resources": {"gpus": 1}}
END, WAIT = {"command": ["true"], **GPU}, {"command": ["wait"], **GPU}
LOOK_S = 0.01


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


class Turn(NamedTuple):
    """A thousand pods, made all at once. `cpu_s`: until nothing is left of them."""

    elapsed_s: float
    cpu_s: float


class Waits(NamedTuple):
    """Until a pod was made: since it was asked for, and since the one before it had ended."""

    asked_s: list[float]
    ended_s: list[float]


class BareClient:
    """`at_s`: when a phase of a pod was first heard of, also of pods of a daemon. They stand in the order in which they
    were made."""

    def __init__(self, http: aiohttp.ClientSession) -> None:
        self.at_s: dict[str, dict[str, float]] = {}
        self.counts: Counter[str] = Counter()  # pods that have reached a phase
        self._http = http
        self._waiting: dict[tuple[str, str], asyncio.Future[None]] = {}
        self._turns = asyncio.Semaphore(CALLS_COUNT)

    async def _call(self, method: str, path: str, body: Any = None, kind: str = "application/json") -> bytes:
        data = None if body is None else msgspec.json.encode(body)
        async with self._turns, self._http.request(method, path, data=data, headers={"Content-Type": kind}) as answer:
            answer.raise_for_status()
            return await answer.read()

    async def watch(self) -> None:
        """The server ends watches as it likes."""
        version = msgspec.json.decode(await self._call("GET", f"{PODS}?limit=1"), type=Pod).metadata.resource_version
        event_of = msgspec.json.Decoder(Event).decode
        while True:
            async with self._http.get(f"{PODS}?watch=1&resourceVersion={version}") as stream:
                rest = b""
                async for piece in stream.content.iter_any():
                    *lines, rest = (rest + piece).split(b"\n")
                    for event in map(event_of, lines):
                        version = event.object.metadata.resource_version
                        self._see(event.object.metadata.name, event.type, event.object.status.phase)

    def _see(self, name: str, change: str, phase: str) -> None:
        phase, known = "gone" if change == "DELETED" else phase, self.at_s.setdefault(name, {})
        if phase not in known:
            known[phase] = time.perf_counter()
            self.counts[phase] += 1
            waiting = self._waiting.pop((name, phase), None)
            if waiting is not None:
                waiting.set_result(None)

    async def reached(self, name: str, phase: str) -> float:
        """When."""
        if phase not in self.at_s.get(name, {}):
            self._waiting[name, phase] = asyncio.get_running_loop().create_future()
            await self._waiting[name, phase]
        return self.at_s[name][phase]

    async def all_reached(self, phase: str, count: int) -> None:
        while self.counts[phase] < count:
            await asyncio.sleep(LOOK_S)

    async def live(self, number: int) -> str:
        """The whole life of a pod, until it has succeeded and its log was read."""
        order = Launch(
            AttemptId(number, "bare", 0, 1),
            "bare.1",
            "bench",
            (Place(f"node-{number % NODES_COUNT:04d}"),),
            argv=("true",),
            resources=Resources(gpu_count=1),
        )
        pod = pod_of(SETTINGS, order, 0, {})
        field = {"key": "metadata.name", "operator": "In", "values": [order.places[0].node]}
        terms = {"nodeSelectorTerms": [{"matchFields": [field]}]}
        pod["spec"]["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
        name: str = pod["metadata"]["name"]
        await self._call("POST", PODS, pod)
        await self.reached(name, "Running")
        async with self._http.get(f"{PODS}/{name}/log?follow=true&timestamps=true") as log:
            await log.read()
        await self.reached(name, "Succeeded")
        return name

    async def let_go(self, name: str) -> None:
        await self._call("DELETE", f"{PODS}/{name}", {"gracePeriodSeconds": 0})
        kind = "application/merge-patch+json"
        await self._call("PATCH", f"{PODS}/{name}", {"metadata": {"finalizers": None}}, kind)

    async def turn(self, first: int) -> Turn:
        ended_s = []

        async def whole(number: int) -> None:
            name = await self.live(number)
            ended_s.append(time.perf_counter())
            await self.let_go(name)

        gone, cpu_s, start = self.counts["gone"], time.process_time(), time.perf_counter()
        await asyncio.gather(*[whole(number) for number in range(first, first + PODS_COUNT)])
        await self.all_reached("gone", gone + PODS_COUNT)
        return Turn(max(ended_s) - start, time.process_time() - cpu_s)

    async def waits(self, first: int) -> Waits:
        """One pod after the other."""
        asked_s, names = [], []
        for number in range(first, first + CHAIN_COUNT):
            start = time.perf_counter()
            names.append(await self.live(number))
            asked_s.append(self.at_s[names[-1]]["Pending"] - start)
        for name in names:
            await self.let_go(name)
        return Waits(asked_s, self.between(names))

    def between(self, names: list[str]) -> list[float]:
        """From the end of each pod until the next was made."""
        found = [self.at_s[name] for name in names]
        return [after["Pending"] - before["Succeeded"] for before, after in pairwise(found)]


async def turn_of(daemon: Daemon, client: Client, pods: BareClient) -> Turn:
    gone, number = pods.counts["gone"], (await client.status()).commit_number
    cpu_s, start = daemon.cpu_s(), time.perf_counter()
    await client.submit(document("pods", {"work": {**END, "foreach": list(range(PODS_COUNT))}}))
    await follow(client, f"{number}.999999", 1)
    elapsed_s = time.perf_counter() - start
    await pods.all_reached("gone", gone + PODS_COUNT)
    return Turn(elapsed_s, daemon.cpu_s() - cpu_s)


async def waits_of(client: Client, pods: BareClient) -> Waits:
    asked_s = []
    for _ in range(SUBMITS_COUNT):
        start = time.perf_counter()
        asked_s.append(await next_pod(client, pods) - start)
    tasks = {f"t{k}": {**END, "needs": [f"t{k - 1}"] if k else []} for k in range(CHAIN_COUNT)}
    workflow = (await client.submit(document("chain", tasks))).workflow
    names = [f"ffd-{workflow}-t{k}-0-1-0" for k in range(CHAIN_COUNT)]
    await pods.reached(names[-1], "gone")
    return Waits(asked_s, pods.between(names))


async def next_pod(client: Client, pods: BareClient) -> float:
    """Submit one task: when was its pod made? Returns when nothing is left of it."""
    workflow = (await client.submit(document("one", {"t": END}))).workflow
    name = f"ffd-{workflow}-t-0-1-0"
    await pods.reached(name, "gone")
    return pods.at_s[name]["Pending"]


async def restart_s(daemon: Daemon, pods: BareClient) -> float:
    """From `kill -9` to the first new pod: it is made when all that run were taken over."""
    start = time.perf_counter()
    daemon.kill()
    await daemon.start()
    async with daemon.client() as client:
        return await next_pod(client, pods) - start


# ------------------------------------------------------------------------------------------------------ the cluster


def behave(pod: Json) -> Life:
    return Life(waits=pod["spec"]["containers"][0]["command"] == WAIT["command"])


def run_nodes(server: str, certificate: Path, are_ready: Any) -> None:
    """A process of its own, until it is killed. Whoever reads a log may go away."""
    logging.disable()

    async def run() -> None:
        async with FakeNodes(server, behave, TOKEN, certificate) as nodes:
            await nodes.add(NODES_COUNT)
            are_ready.set()
            await asyncio.Event().wait()

    asyncio.run(run())


@asynccontextmanager
async def bare_client(plane: ControlPlane) -> AsyncIterator[BareClient]:
    tls = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=plane.certificate), limit=0)
    timeout = aiohttp.ClientTimeout(total=None)
    headers = {"Authorization": f"Bearer {TOKEN}"}
    async with aiohttp.ClientSession(plane.server, headers=headers, connector=tls, timeout=timeout) as http:
        found = BareClient(http)
        watching = asyncio.create_task(found.watch())
        yield found
        watching.cancel()


async def measure(plane: ControlPlane, folder: str) -> None:
    config = Path(folder) / "ffd.toml"
    config.write_text(
        '[daemon]\nruntime = "kubernetes"\n[telemetry]\nlog_level = "error"\n'
        f'[kubernetes]\nkubeconfig = "{plane.kubeconfig}"\nimage = "any"\n'
    )
    found = Daemon(Path(mkdtemp(dir=folder)), "--config", str(config))
    await found.start()
    try:
        async with bare_client(plane) as pods:
            await measure_all(found, pods)
    finally:
        found.kill()


async def measure_all(daemon: Daemon, pods: BareClient) -> None:
    async with daemon.client() as client:
        turns = [(await pods.turn(1 + k * PODS_COUNT), await turn_of(daemon, client, pods)) for k in range(TURNS_COUNT)]
        show(rows_of_turns(turns))
        show(rows_of_waits(await pods.waits(1_000_000), await waits_of(client, pods)))
    empty_s = max([await restart_s(daemon, pods) for _ in range(KILLS_COUNT)])
    async with daemon.client() as client:
        running = pods.counts["Running"]
        await client.submit(document("long", {"work": {**WAIT, "foreach": list(range(RUNNING_COUNT))}}))
        await pods.all_reached("Running", running + RUNNING_COUNT)
    full_s = max([await restart_s(daemon, pods) for _ in range(KILLS_COUNT)])
    what = f"kill -9 with {RUNNING_COUNT:,} running pods to the next new pod"
    show([(what, f"{full_s:.1f} s", verdict(full_s, 10, 4, less=True)), ("the same with none", f"{empty_s:.1f} s", "")])


def rows_of_turns(turns: list[tuple[Turn, Turn]]) -> list[tuple[str, str, str]]:
    ratio = statistics.median(bare.elapsed_s / own.elapsed_s for bare, own in turns)
    bare_s, own_s = [statistics.median(turn.elapsed_s for turn in side) for side in zip(*turns, strict=True)]
    bare_ms, own_ms = [
        statistics.median(turn.cpu_s for turn in side) * 1000 / PODS_COUNT for side in zip(*turns, strict=True)
    ]
    return [
        (f"{PODS_COUNT:,} pods from submit to succeeded, bare client", f"{PODS_COUNT / bare_s:.0f} pods/s", ""),
        ("the same by the daemon", f"{PODS_COUNT / own_s:.0f} pods/s", ""),
        ("ratio", f"{ratio:.2f}", verdict(ratio, 0.8, 0.95)),
        ("processor time a pod, bare client", f"{bare_ms:.2f} ms", ""),
        ("the same of the daemon", f"{own_ms:.2f} ms", verdict(own_ms, 2.5, 1.5, less=True)),
    ]


def rows_of_waits(bare: Waits, own: Waits) -> list[tuple[str, str, str]]:
    found = []
    for what, floor, figure in zip(("submit", "end of the one before"), bare, own, strict=True):
        for name, share in (("p50", 0.5), ("p99", 0.99)):
            least, value = [sorted(waits)[int(len(waits) * share)] * 1000 for waits in (floor, figure)]
            bar = verdict(value, 50, 15, less=True) if name == "p99" else ""
            found.append((f"{what} -> pod made, {name}", f"{value:.1f} ms", f"bare client: {least:.1f} ms  {bar}"))
    return found


def main() -> None:
    with scratch() as folder:
        try:
            started = ControlPlane(Path(mkdtemp(dir=folder)))
        except NotInstalled as why:
            print(f"left out: {why}")
            return
        with started as plane:
            plane.kubectl("wait", "--for=create", "--timeout=60s", "serviceaccount/default")
            process = multiprocessing.get_context("spawn")
            are_ready = process.Event()
            nodes = process.Process(target=run_nodes, args=(plane.server, plane.certificate, are_ready), daemon=True)
            nodes.start()
            are_ready.wait()
            asyncio.run(measure(plane, folder))
            nodes.kill()
