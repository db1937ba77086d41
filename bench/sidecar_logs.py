"""Benchmark the logs of 5,000 pods with sidecars that each print one line per second, across an outage of the daemon.

The daemon is real and uses TLS. Another process is the cluster: a fake API server, fake nodes, and a stand-in for each
sidecar, which has its own connection and follows the shipper's rules. The daemon is killed, and started again after two
minutes. At the end, every stored log is compared with what its pod printed. The baseline is a minimal HTTPS server that
appends each batch to a file.

The target is that every log is followed while its pod runs, and that no line is missing.
"""

import asyncio
import base64
import json
import logging
import multiprocessing
import random
import resource
import socket
import ssl
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web

from bench.daemon import Daemon, document, scratch
from bench.kubernetes import WAIT, FakeNodes, Json, Life
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.runner.sidecar import shipper

sys.path.append(str(Path(__file__).parents[1] / "tests"))

from support.kubernetes.fake_api import FakeApi
from support.kubernetes.kubernetes_world import DAEMON_HOST

GPUS = 100  # Per node, so that few nodes are needed.
WINDOW_S, STATUS_INTERVAL_S = 10.0, 0.05
LINE_BYTES = 80
BASELINE_COUNT = 2_000
CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=ffd "
    "-addext subjectAltName=IP:127.0.0.1 -keyout tls.key -out tls.crt"
)


def lines(start: int, end: int) -> bytes:
    return b"".join(b"%0*d\n" % (LINE_BYTES - 1, number) for number in range(start, end))


def log_url(address: str) -> str:
    """Return the URL to which the stand-in for a sidecar sends its batches."""
    return address.replace("grpcs", "https").replace(DAEMON_HOST, "127.0.0.1") + shipper.ROUTE


class Sidecars:
    """The stand-ins for all sidecars. They record in `shared` how many lines of each pod were accepted, and when."""

    def __init__(self, directory: Path, shared: dict[str, Any]) -> None:
        self._shared = shared
        self._tls = ssl.create_default_context(cafile=directory / "tls.crt")
        self._tasks: list[asyncio.Task[None]] = []
        self.must_end = asyncio.Event()
        self.nodes: FakeNodes | None = None

    def start(self, pod: Json) -> Life:
        self._tasks.append(asyncio.create_task(self._ship(pod)))
        return Life(waits=True)

    async def _ship(self, pod: Json) -> None:
        assert self.nodes is not None
        token = await self.nodes.token_of(pod)
        name = pod["metadata"]["name"]
        env = {variable["name"]: variable.get("value") for variable in pod["spec"]["initContainers"][0]["env"]}
        item, started_s, offset, retry_s, quiet_s = int(name.split("-")[3]), time.time(), 0, 0.0, 0.0
        url = log_url(env["FFD_ADDRESS"])
        connector = aiohttp.TCPConnector(ssl=self._tls, keepalive_timeout=75)
        async with aiohttp.ClientSession(connector=connector, headers={"Authorization": f"Bearer {token}"}) as http:
            while True:
                count, is_last = int(time.time() - started_s) + 1, self.must_end.is_set()
                data = base64.b64encode(lines(offset // LINE_BYTES, count)).decode()
                try:
                    async with http.post(url, json={"offset": offset, "data": data, "is_last": is_last}) as response:
                        if response.status == 409 and is_last:  # The response to the last batch was lost.
                            break
                        response.raise_for_status()
                        receipt = await response.json()
                except aiohttp.ClientError, OSError:
                    retry_s = min(2 * retry_s or shipper.FIRST_RETRY_S, max(shipper.RETRY_S, quiet_s))
                    await asyncio.sleep((shipper.FINAL_RETRY_S if is_last else retry_s) * random.uniform(0.5, 1.5))
                    continue
                offset, retry_s, quiet_s = receipt["offset"], 0.0, receipt["quiet_ms"] / 1000
                self._shared["batches"].value += 1
                self._shared["lines"][item], self._shared["accepted_at_s"][item] = count, time.time()
                if is_last:
                    break
                with suppress(TimeoutError):
                    await asyncio.wait_for(self.must_end.wait(), receipt["wait_ms"] / 1000)
        self._shared["ended"].value += 1


def run_cluster(directory: Path, pods_count: int, shared: dict[str, Any]) -> None:
    """Serve the cluster until this subprocess is killed."""
    logging.disable()

    async def run() -> None:
        sidecars = Sidecars(directory, shared)
        async with FakeApi(directory) as api, FakeNodes(api.server, sidecars.start) as nodes:
            sidecars.nodes = nodes
            api.quota = 2 * pods_count
            await nodes.add(pods_count // GPUS + 1, gpus=GPUS)
            shared["is_ready"].set()
            await asyncio.to_thread(shared["must_end"].wait)
            sidecars.must_end.set()
            await asyncio.Event().wait()

    asyncio.run(run())


def run_baseline(directory: Path, listener: socket.socket) -> None:
    async def append(request: web.Request) -> web.Response:
        with open(directory / "baseline.log", "ab") as file:
            file.write(base64.b64decode((await request.json())["data"]))
        return web.json_response({"cpu_s": time.process_time()})

    app, tls = web.Application(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    app.router.add_post("/", append)
    tls.load_cert_chain(directory / "tls.crt", directory / "tls.key")
    web.run_app(app, sock=listener, ssl_context=tls, access_log=None, print=None)


async def baseline_cpu_s(directory: Path) -> float:
    """Return the minimal server's CPU time for one batch of 20 lines."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = multiprocessing.get_context("spawn").Process(target=run_baseline, args=(directory, listener))
        server.start()
        url, batch = f"https://127.0.0.1:{listener.getsockname()[1]}", {"data": base64.b64encode(lines(0, 20)).decode()}
        tls, times_s = ssl.create_default_context(cafile=directory / "tls.crt"), []
        try:
            async with aiohttp.ClientSession() as http:
                for _ in range(BASELINE_COUNT + 1):
                    async with http.post(url, json=batch, ssl=tls) as response:
                        times_s.append((await response.json())["cpu_s"])
        finally:
            server.kill()
    return float(times_s[-1] - times_s[0]) / BASELINE_COUNT


def configure(directory: Path) -> Daemon:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"grpcs://127.0.0.1:{probe.getsockname()[1]}"
    task_address = address.replace("127.0.0.1", DAEMON_HOST)
    files = {"tls_cert": "tls.crt", "tls_ca": "tls.crt", "tls_key": "tls.key", "tokens_file": "tokens.toml"}
    config = directory / "ffd.toml"
    config.write_text(
        f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "{task_address}"\n'
        + "".join(f"{name} = {json.dumps(str(directory / file))}\n" for name, file in files.items())
        + '[telemetry]\nlog_level = "error"\n'
        f'[kubernetes]\nimage = "any"\nsidecar_image = "ffd"\nkubeconfig = "{directory}/kubeconfig"\n'
    )
    token = [sys.executable, "-m", "ffd.cli.main", "daemon", "token", "me", "--config", str(config)]
    subprocess.run(token, check=True, capture_output=True)
    (directory / "state").mkdir()
    return Daemon(directory / "state", "--config", str(config), "--listen", address)


async def status_latencies_s(client: Client) -> list[float]:
    latencies_s, end = [], time.perf_counter() + WINDOW_S
    while (start := time.perf_counter()) < end:
        await client.status()
        latencies_s.append(time.perf_counter() - start)
        await asyncio.sleep(STATUS_INTERVAL_S)
    return latencies_s


async def until_all_followed(shared: dict[str, Any], since_s: float) -> None:
    while min(shared["accepted_at_s"]) < since_s:
        await asyncio.sleep(0.5)


async def damaged_count(client: Client, lines_counts: list[int]) -> int:
    """Return the number of stored logs that differ from what their pod printed."""
    stored = [(await client.read_log("logs", "work", item=item)).data for item in range(len(lines_counts))]
    return sum(log != lines(0, count) for log, count in zip(stored, lines_counts, strict=True))


async def measure(directory: Path, pods_count: int, outage_s: float, shared: dict[str, Any]) -> None:
    daemon = configure(directory)
    await daemon.start()
    try:
        async with daemon.client() as client:
            await client.submit(document("logs", {"work": {**WAIT, "foreach": [*range(pods_count)]}}))
        await until_all_followed(shared, 1)
        daemon.kill()
        await asyncio.sleep(outage_s)
        started_s = time.time()
        await daemon.start()
        await until_all_followed(shared, started_s)
        recovery_s, recovery_cpu_s = time.time() - started_s, daemon.cpu_s()
        batches_count, started_s = shared["batches"].value, time.time()
        await until_all_followed(shared, started_s)
        cpu_s, rss_bytes, round_s = daemon.cpu_s() - recovery_cpu_s, daemon.rss_bytes(), time.time() - started_s
        batch_us = cpu_s / (shared["batches"].value - batches_count) * 1e6
        async with daemon.client() as client:
            slowest_ms = max(await status_latencies_s(client)) * 1000
            shared["must_end"].set()
            while shared["ended"].value < pods_count:
                await asyncio.sleep(1)
            damaged = await damaged_count(client, list(shared["lines"]))
    finally:
        daemon.kill()
    show(
        [
            (f"{pods_count:,} pods, outage of {outage_s:.0f} s: incomplete logs", str(damaged), "target: 0"),
            ("from the restart until all logs are current", f"{recovery_s:.0f} s", f"{recovery_cpu_s:.1f} s of CPU"),
            ("longest delay of a line", f"{round_s:.0f} s", ""),
            ("slowest status call", f"{slowest_ms:.0f} ms", verdict(slowest_ms, 250, 50, less=True)),
            ("daemon CPU use", f"{cpu_s / round_s:.0%}", f"{cpu_s / round_s / pods_count * 1e6:.0f} us per line"),
            ("CPU time per batch", f"{batch_us:.0f} us", f"baseline: {await baseline_cpu_s(directory) * 1e6:.0f} us"),
            ("memory", f"{rss_bytes >> 20} MiB", ""),
        ]
    )


def main(pods: str = "5000", outage_s: str = "120") -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    process = multiprocessing.get_context("spawn")
    shared = {
        "is_ready": process.Event(),
        "must_end": process.Event(),
        "ended": process.RawValue("q"),
        "batches": process.RawValue("q"),
        "lines": process.RawArray("q", int(pods)),
        "accepted_at_s": process.RawArray("d", int(pods)),
    }
    with scratch() as directory:
        subprocess.run(CERTIFICATE.split(), cwd=directory, check=True, capture_output=True)
        cluster = process.Process(target=run_cluster, args=(Path(directory), int(pods), shared), daemon=True)
        cluster.start()
        shared["is_ready"].wait()
        try:
            asyncio.run(measure(Path(directory), int(pods), float(outage_s), shared))
        finally:
            cluster.kill()
