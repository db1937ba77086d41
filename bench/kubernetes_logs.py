"""Benchmark log collection from 5,000 running pods that each print one line per second.

The pods run on the fake nodes of a real control plane. The first round uses the default `kubernetes.log_streams_count`,
and the second streams every log. After the pods have exited together, every stored log is compared with what its pod
printed. The baseline is a minimal client that streams some of the same logs into files.
"""

from __future__ import annotations

import asyncio
import logging
import multiprocessing
import os
import ssl
import time
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import aiohttp
from aiohttp import web

from bench.daemon import Daemon, document, follow, scratch
from bench.kubernetes import PODS, TOKEN, WAIT, ControlPlane, FakeNodes, Life, NotInstalled
from bench.table import show, verdict
from ffd.client._client import Client
from ffd.plugins._runtime.kubernetes.settings import KubernetesSettings

WINDOW_S, STATUS_INTERVAL_S = 10.0, 0.05
BASELINE_COUNT = 200  # The number of logs that the baseline streams.
GPUS = 100  # Per node, so that few nodes are needed.


class LoggingNodes(FakeNodes):
    """Fake nodes whose pods print `0`, `1`, `2` and so on, one line per second, and then `end`."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.started_at_s: dict[str, float] = {}
        self.ended_at_s: dict[str, float] = {}

    async def write(self, name: str, *lines: str) -> None:
        self.started_at_s[name] = time.time()

    def finish_all(self) -> None:
        for path, pod in self._pods.items():
            if not pod.end.done():
                self.ended_at_s[path.rpartition("/")[2]] = time.time()
                pod.end.set_result(0)

    async def read_log(self, path: str, request: web.Request) -> web.StreamResponse:
        name, response = path.rpartition("/")[2], web.StreamResponse()
        started_at_s, since = self.started_at_s[name], request.query.get("sinceTime", "")[:19]
        await response.prepare(request)
        await response.write(b"")
        sent_count = 0
        while True:
            ended_at_s = self.ended_at_s.get(name)
            count = int((ended_at_s or time.time()) - started_at_s) + 1
            lines = [(started_at_s + number, str(number)) for number in range(sent_count, count)]
            lines += [(ended_at_s, "end")] if ended_at_s else []
            texts = (f"{datetime.fromtimestamp(at_s, UTC):%Y-%m-%dT%H:%M:%S.%f}000Z {line}\n" for at_s, line in lines)
            await response.write("".join(text for text in texts if text[:19] >= since).encode())
            if ended_at_s:
                return response
            sent_count = count
            await asyncio.sleep(started_at_s + count - time.time())


def run_nodes(server: str, certificate: Path, pods_count: int, are_ready: Any, must_finish: Any) -> None:
    """Serve the fake nodes until this subprocess is killed. End all pods whenever `must_finish` is set."""
    logging.disable()

    async def run() -> None:
        async with LoggingNodes(server, lambda pod: Life(waits=True), TOKEN, certificate) as nodes:
            await nodes.add(pods_count // GPUS + 1, gpus=GPUS)
            are_ready.set()
            while await asyncio.to_thread(must_finish.wait):
                must_finish.clear()
                nodes.finish_all()

    asyncio.run(run())


async def baseline_cpu_s(plane: ControlPlane, names: list[str], directory: str) -> float:
    """Return the CPU time per line of a client that only appends each log to a file."""
    line_counts: Counter[str] = Counter()

    async def copy(name: str) -> None:
        async with http.get(f"{PODS}/{name}/log?follow=true&timestamps=true") as response:
            async for chunk in response.content.iter_any():
                fd = os.open(f"{directory}/{name}", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
                os.write(fd, chunk)
                os.close(fd)
                line_counts[name] += chunk.count(b"\n")

    tls = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=plane.certificate), limit=0)
    async with aiohttp.ClientSession(plane.server, headers={"Authorization": f"Bearer {TOKEN}"}, connector=tls) as http:
        copies = [asyncio.create_task(copy(name)) for name in names]
        while len(line_counts) < len(names):  # Skip the connection setup and the earlier lines.
            await asyncio.sleep(1)
        await asyncio.sleep(1)
        line_counts.clear()
        cpu_s = time.process_time()
        await asyncio.sleep(WINDOW_S)
        cpu_s = time.process_time() - cpu_s
        for task in copies:
            task.cancel()
        await asyncio.gather(*copies, return_exceptions=True)
    return cpu_s / line_counts.total()


def socket_count(daemon: Daemon) -> int:
    assert daemon.process is not None
    return sum(os.path.realpath(link).count("socket:") for link in Path(f"/proc/{daemon.process.pid}/fd").iterdir())


async def status_latencies_s(client: Client) -> list[float]:
    latencies_s, end = [], time.perf_counter() + WINDOW_S
    while (start := time.perf_counter()) < end:
        await client.status()
        latencies_s.append(time.perf_counter() - start)
        await asyncio.sleep(STATUS_INTERVAL_S)
    return latencies_s


async def damaged_count(client: Client, workflow: str, pods_count: int) -> int:
    """Return the number of stored logs that lack a line or have an extra one."""
    count = 0
    for item in range(pods_count):
        lines = (await client.read_log(workflow, "work", item=item)).data.decode().splitlines()
        count += len(lines) < WINDOW_S or lines != [*map(str, range(len(lines) - 1)), "end"]
    return count


async def measure(plane: ControlPlane, directory: str, pods_count: int, streams_count: int, must_finish: Any) -> None:
    name, config = f"logs-{streams_count}", Path(directory) / "ffd.toml"
    config.write_text(
        '[daemon]\nruntime = "kubernetes"\n[telemetry]\nlog_level = "error"\n[kubernetes]\nimage = "any"\n'
        f'kubeconfig = "{plane.kubeconfig}"\nname = "{name}"\nlog_streams_count = {streams_count}\n'
    )
    daemon, streamed_count = (
        Daemon(Path(mkdtemp(dir=directory)), "--config", str(config)),
        min(pods_count, streams_count),
    )
    await daemon.start()
    try:
        async with daemon.client() as client:
            number, tasks = (await client.status()).commit_number, {"work": {**WAIT, "foreach": [*range(pods_count)]}}
            workflow = str((await client.submit(document("logs", tasks))).workflow)
            while (await client.tasks(workflow))[0].counts.get("running", 0) < pods_count:
                await asyncio.sleep(1)
            while socket_count(daemon) < streamed_count:
                await asyncio.sleep(1)
            slowest_ms = max(await status_latencies_s(client)) * 1000
            cpu_s, start = daemon.cpu_s(), time.perf_counter()
            await asyncio.sleep(WINDOW_S)
            cpu_share = (daemon.cpu_s() - cpu_s) / (time.perf_counter() - start)
            rss_bytes, sockets = daemon.rss_bytes(), socket_count(daemon)
            names = [f"{name}-{workflow}-work-{item}-1-0" for item in range(min(pods_count, BASELINE_COUNT))]
            baseline_us = await baseline_cpu_s(plane, names, directory) * 1e6
            must_finish.set()
            await follow(client, f"{number}.999999", 1)
            damaged = await damaged_count(client, workflow, pods_count)
    finally:
        daemon.kill()
    show(
        [
            (f"{pods_count:,} pods, {streamed_count:,} streamed: incomplete logs", str(damaged), "target: 0"),
            ("slowest status call", f"{slowest_ms:.0f} ms", verdict(slowest_ms, 250, 50, less=True)),
            ("daemon CPU use", f"{cpu_share:.0%}", ""),
            ("CPU time per line", f"{cpu_share / streamed_count * 1e6:.0f} us", f"baseline: {baseline_us:.0f} us"),
            ("memory", f"{rss_bytes >> 20} MiB", ""),
            ("connections", f"{sockets:,}", ""),
        ]
    )


def main(pods: str = "5000", streams: str = "") -> None:
    """Run both rounds, or only one that streams up to `streams` logs."""
    with scratch() as directory:
        try:
            started = ControlPlane(Path(mkdtemp(dir=directory)))
        except NotInstalled as error:
            print(f"skipped: {error}")
            return
        with started as plane:
            plane.kubectl("wait", "--for=create", "--timeout=60s", "serviceaccount/default")
            process = multiprocessing.get_context("spawn")
            are_ready, must_finish = process.Event(), process.Event()
            arguments = (plane.server, plane.certificate, int(pods), are_ready, must_finish)
            nodes = process.Process(target=run_nodes, args=arguments, daemon=True)
            nodes.start()
            are_ready.wait()
            for count in [int(streams)] if streams else sorted({KubernetesSettings().log_streams_count, int(pods)}):
                asyncio.run(measure(plane, directory, int(pods), count, must_finish))
            nodes.kill()
