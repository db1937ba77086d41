"""Measure what thousands of task processes cost the daemon, over TLS with an RSA 2048 key.

    1  4,096 processes that each report ten times a second, while their 512 replicas send samples of measured use.
       The baseline is reporting every second, as 0.2.0 does.
    2  A gang of 512 that waits for its last replica. The baseline is polling on new connections, as 0.2.0 does.
    3  A failover on Postgres with the processes of case 1.

The processes are stand-ins in two worker processes, one for gRPC and one for HTTP. Only the daemon's CPU time counts.
The baselines run with fewer processes, and are projected. Cases 1 and 3 need more than one free core. With an argument
such as `gangs=4`, they run that many gangs of 256 processes instead of 16. With `seconds=40`, case 1 measures for that
long instead of 100 s, and the idle and settling phases shrink in proportion.

Before the failover, the gangs connect over 100 seconds, because two cores cannot finish all handshakes at once. After
it, all processes reconnect together.

The target for the failover is that the new leader keeps its lease, and that no checkpoint or output is lost.
"""

import asyncio
import fcntl
import gc
import json
import multiprocessing
import os
import re
import secrets
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from itertools import count
from pathlib import Path
from tempfile import mkdtemp

import anyio

from bench.daemon import Daemon, document, scratch
from bench.failover import until_role
from bench.gc_pauses import longest_pause_ms
from bench.stand_in import StandIn, task_token
from bench.table import show, verdict
from ffd.core.model import AttemptId
from ffd.host.open_files import raise_limit
from ffd.sdk.http.http1 import Http
from ffd.testing.postgres import PostgresServer

GANGS_COUNT, REPLICAS_COUNT, LOCAL_COUNT = 16, 32, 8
BASELINE_REPLICAS_COUNT = 4  # in each of two gangs
GANG_COUNT, BASELINE_COUNT = 512, 32
SETTLE_S, MEASURE_S, BASELINE_S = 15, 100, 5
RAMP_S = 100  # Before the failover, the gangs connect in turn, because all at once would need more than two cores.
WRITES_COUNT, WRITE_INTERVAL_S = 30, 2  # checkpoints and outputs of each gang during the failover


class Cluster:
    """The files that the daemons of one case share, and the tasks that run on them."""

    def __init__(self, directory: str, settings: str = "") -> None:
        self.directory = root = Path(mkdtemp(dir=directory))
        request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ffd -addext subjectAltName=IP:127.0.0.1"
        subprocess.run([*request.split(), "-keyout", "key", "-out", "cert"], cwd=root, check=True, capture_output=True)
        os.environ["FFD_CA"] = (root / "cert").read_text()
        (root / "keys").write_text(secrets.token_hex(32))
        files = {"tls_cert": "cert", "tls_key": "key", "token_keys_file": "keys"}
        lines = "".join(f'{name} = "{root / file}"\n' for name, file in files.items())
        (root / "ffd.toml").write_text(f"[daemon]\n{lines}{settings}")

    def daemon(self, runtime: str) -> tuple[Daemon, str]:
        """Return a daemon that is not started yet, and its TLS address."""
        with socket.create_server(("127.0.0.1", 0)) as probe:
            address = f"grpcs://127.0.0.1:{probe.getsockname()[1]}"
        options = ("--config", str(self.directory / "ffd.toml"), "--runtime", runtime, "--pretend", "512x8:H100")
        daemon = Daemon(self.directory, *options, "--listen", address)
        daemon.address = f"unix:{self.directory}/{address.rpartition(':')[2]}.sock"
        return daemon, address

    async def start_gangs(self, daemon: Daemon, gangs_count: int, replicas_count: int) -> list[str]:
        """Start gangs that run until the file `lock` is unlocked, and return their tokens."""
        task = {
            "command": ["flock", "--shared", str(self.directory / "lock"), "true"],
            "env": {"VIRTUAL_DURATION": "1h"},
            "gang": replicas_count,
            "resources": {"gpus": 8},
            "outputs": {f"o{number}": "int" for number in range(WRITES_COUNT)},
        }
        tokens = []
        async with daemon.client() as client:
            for number in range(gangs_count):
                accepted = await client.in_project(f"team{number % 4}").submit(document("train", {"t": task}))
                with anyio.fail_after(120):
                    while [item.state for item in await client.items(str(accepted.workflow), "t")] != ["running"]:
                        await anyio.sleep(0.05)
                tokens.append(task_token(self.directory / "keys", AttemptId(accepted.workflow, "t", 0, 1)))
        return tokens


@asynccontextmanager
async def virtual_gangs(directory: str, gangs: int, replicas: int) -> AsyncIterator[tuple[Daemon, str, list[str]]]:
    cluster = Cluster(directory)
    daemon, address = cluster.daemon("virtual")
    daemon.module = "bench.gc_pauses"
    try:
        await daemon.start()
        yield daemon, address, await cluster.start_gangs(daemon, gangs, replicas)
    finally:
        daemon.stop()


async def report_use(address: str, token: str, rank: int) -> None:
    """Act as a replica that keeps a connection for its samples."""
    gpu = {"percent": 90.0, "peak_percent": 99.0, "memory_bytes": 60 << 30, "total_memory_bytes": 80 << 30}
    wait_ms, http = 1000 * rank + 1, Http(address, token)
    while True:
        await asyncio.sleep(wait_ms / 1000)
        sample = {"covered_ms": wait_ms, "cpu_millis": 8_000, "memory_bytes": 1 << 30, "gpus": [gpu] * LOCAL_COUNT}
        try:
            answer = await http.ask("POST", "/api/v1/task/use", json.dumps({"rank": rank, "use": sample}).encode())
            wait_ms = json.loads(answer.body)["wait_ms"] if answer.status == 200 else 60_000
        except OSError, EOFError:  # during the failover
            wait_ms = 60_000
            http.cut()


async def train(address: str, token: str, grpc: bool, is_paced: bool, delay_s: float) -> None:
    """Act as all processes of a gang, which report ten steps a second and poll for a stop request."""
    await asyncio.sleep(delay_s)
    processes = [
        StandIn(address, token, rank, local_rank, grpc=grpc)
        for rank in range(REPLICAS_COUNT if is_paced else BASELINE_REPLICAS_COUNT)
        for local_rank in range(LOCAL_COUNT)
    ]
    for process in () if is_paced else processes:
        process.session._schedule.follow = lambda pace, now_s: None  # type: ignore[method-assign]
    ranks = range(REPLICAS_COUNT if is_paced else 0)
    samplers = [asyncio.create_task(report_use(address, token, rank)) for rank in ranks]
    began_s = time.monotonic()
    for second in count():
        assert not any(sampler.done() for sampler in samplers)
        for index, process in enumerate(processes):
            for step in range(10 * second, 10 * second + 10):
                process.progress(step, loss=1 / (step + 3))
            process.should_stop()
            if index % LOCAL_COUNT == 0:
                await asyncio.sleep(began_s + second + index / len(processes) - time.monotonic())


def run_worker(address: str, tokens: list[str], grpc: bool, is_paced: bool, ramp_s: float) -> None:
    async def train_all() -> None:
        delays_s = {token: ramp_s * index / len(tokens) for index, token in enumerate(tokens)}
        await asyncio.gather(*(train(address, token, grpc, is_paced, delays_s[token]) for token in tokens))

    os.dup2(os.open(os.devnull, os.O_WRONLY), 2)  # each process would print a notice about an outage
    gc.disable()  # A collection would pause 2,048 stand-ins together, and they would then all call at once.
    asyncio.run(train_all())


@contextmanager
def training(address: str, tokens: list[str], is_paced: bool = True, ramp_s: float = 0) -> Iterator[None]:
    spawn = multiprocessing.get_context("spawn")
    shares = [(address, tokens[n::2], bool(n), is_paced, ramp_s) for n in (0, 1)]
    workers = [spawn.Process(target=run_worker, args=share) for share in shares]
    for worker in workers:
        worker.start()
    try:
        yield
        assert all(worker.is_alive() for worker in workers), "a worker has failed"
    finally:
        for worker in workers:
            worker.kill()
            worker.join()


async def cores(daemon: Daemon, seconds: float) -> float:
    before_s = daemon.cpu_s()
    await anyio.sleep(seconds)
    return (daemon.cpu_s() - before_s) / seconds


async def status_ms(daemon: Daemon, seconds: float) -> list[float]:
    """Ask for the status ten times a second, and return the sorted latencies."""
    samples, end_s = [], time.monotonic() + seconds
    async with daemon.client() as client:
        await client.status()
        while (began_s := time.monotonic()) < end_s:
            await client.status()
            samples.append(1000 * (time.monotonic() - began_s))
            await anyio.sleep(0.1)
    return sorted(samples)


async def metric(daemon: Daemon, name: str) -> float:
    """Return the sum of the samples whose line starts with `name`."""
    http = Http(daemon.address, "")
    text = (await http.ask("GET", "/metrics")).body.decode()
    http.cut()
    return sum(map(float, re.findall(rf"^{re.escape(name)}.* (\S+)$", text, re.MULTILINE)))


async def until_connected(daemon: Daemon, connections_count: int) -> None:
    with anyio.fail_after(150):
        while await metric(daemon, "process_open_fds") < connections_count:
            await anyio.sleep(1)


async def until_settled(daemon: Daemon, settle_s: float) -> None:
    """Wait until hardly any process connects or disconnects, so that no handshakes are measured."""
    previous_count = 0.0
    with anyio.fail_after(150):
        while abs((files_count := await metric(daemon, "process_open_fds")) - previous_count) > files_count / 100:
            previous_count = files_count
            await anyio.sleep(settle_s)


async def progress(directory: str, gangs_count: int, measure_s: int) -> None:
    settle_s = SETTLE_S * measure_s / MEASURE_S
    processes_count = gangs_count * REPLICAS_COUNT * LOCAL_COUNT
    baseline_count = 2 * BASELINE_REPLICAS_COUNT * LOCAL_COUNT
    async with virtual_gangs(directory, gangs_count, REPLICAS_COUNT) as (daemon, address, tokens):
        idle, idle_bytes = await status_ms(daemon, settle_s), daemon.rss_bytes()
        began_s = time.monotonic()
        with training(address, tokens):
            await until_connected(daemon, processes_count)
            await until_settled(daemon, settle_s)
            used, busy = await asyncio.gather(cores(daemon, measure_s), status_ms(daemon, measure_s))
            pause_ms = longest_pause_ms((daemon.state / "daemon.err").read_text(), began_s)
            extra_bytes = daemon.rss_bytes() - idle_bytes
            files_count = await metric(daemon, "process_open_fds")
            throttled_count = await metric(daemon, "ffd_throttled_requests_total")
            async with daemon.client() as client:
                (series,) = (await client.series("1", points=0)).series
        assert series.steps == tuple(range(len(series.steps))) and len(series.steps) > 10 * measure_s
    async with virtual_gangs(directory, 2, BASELINE_REPLICAS_COUNT) as (daemon, address, tokens):
        with training(address, tokens, is_paced=False):
            await until_connected(daemon, baseline_count)
            await anyio.sleep(3)
            baseline = await cores(daemon, BASELINE_S) * processes_count / baseline_count
    idle_ms, busy_ms = (samples[len(samples) * 99 // 100] for samples in (idle, busy))
    show(
        [
            (f"{processes_count:,} processes report", f"{used:.3f} cores", verdict(used, 0.25, less=True)),
            ("  baseline: each one every second", f"{baseline:.2f} cores", f"projected from {baseline_count}"),
            ("  status p99", f"{busy_ms:.1f} ms", f"idle: {idle_ms:.1f} ms"),
            ("  relative to idle", f"{busy_ms / idle_ms:.1f} times", verdict(busy_ms / idle_ms, 5, less=True)),
            ("  slowest status", f"{busy[-1]:.0f} ms", ""),
            ("  longest garbage collection", f"{pause_ms:.0f} ms", verdict(pause_ms, 100, less=True)),
            ("  memory per process", f"{extra_bytes / processes_count / 1000:.0f} KB", ""),
            ("  open files", f"{files_count:,.0f}", ""),
            ("  requests rejected or delayed", f"{throttled_count:.0f}", ""),
        ]
    )


async def poll_on_new_connections(address: str, token: str, rank: int) -> None:
    while True:
        http = Http(address, token)
        try:
            await http.ask("POST", "/api/v1/task/phase", json.dumps({"rank": rank, "phase": "finished"}).encode())
        finally:
            http.cut()
        await anyio.sleep(0.5)


async def gang(directory: str) -> None:
    async with virtual_gangs(directory, 1, GANG_COUNT) as (daemon, address, (token,)):
        async with anyio.create_task_group() as group:
            for rank in range(BASELINE_COUNT):
                group.start_soon(poll_on_new_connections, address, token, rank)
            await anyio.sleep(2)
            baseline = await cores(daemon, BASELINE_S) * GANG_COUNT / BASELINE_COUNT
            group.cancel_scope.cancel()
        replicas = [StandIn(address, token, rank) for rank in range(GANG_COUNT)]
        waits = [asyncio.create_task(replica.wait_for_gang("finished")) for replica in replicas[:-1]]
        await until_connected(daemon, GANG_COUNT)
        await anyio.sleep(3)
        used = await cores(daemon, MEASURE_S / 2)
        assert not any(wait.done() for wait in waits)
        began_s = time.monotonic()
        waits.append(asyncio.create_task(replicas[-1].wait_for_gang("finished")))
        assert len(await waits[0]) == GANG_COUNT - 1
        released_ms = 1000 * (time.monotonic() - began_s)
        for wait, replica in zip(waits, replicas, strict=True):
            wait.cancel()
            await replica.close()
    show(
        [
            (f"a gang of {GANG_COUNT} waits", f"{used:.3f} cores", verdict(used, 0.05, less=True)),
            ("  baseline: polls on new connections", f"{baseline:.2f} cores", f"projected from {BASELINE_COUNT}"),
            ("  from the last replica to rank 0", f"{released_ms:.0f} ms", ""),
        ]
    )


async def write(address: str, token: str) -> int:
    """Save checkpoints and outputs, and return how often an acknowledged checkpoint was missing two seconds later."""
    process, lost_count = StandIn(address, token), 0
    for number in range(WRITES_COUNT):
        assert await process.save_checkpoint({"step": number})
        await process.set_output(f"o{number}", number)
        await anyio.sleep(WRITE_INTERVAL_S)
        lost_count += await process.load_checkpoint() != {"step": number}
    await process.close()
    return lost_count


async def lost_outputs_count(daemon: Daemon, gangs_count: int) -> int:
    """Wait for the gangs to end, and count the outputs that they lack."""
    async with daemon.client() as client:
        with anyio.fail_after(60):
            while (await client.status()).workflow_count:
                await anyio.sleep(0.2)
        items = [(await client.items(str(workflow + 1), "t"))[0] for workflow in range(gangs_count)]
    assert all((item.state, item.attempt) == ("succeeded", 1) for item in items)
    return sum(item.outputs.get(f"o{number}") != number for item in items for number in range(WRITES_COUNT))


async def failover(directory: str, server: PostgresServer, gangs_count: int) -> None:
    """Kill the leader. The replicas are real processes, because virtual ones would end with it."""
    processes_count = gangs_count * REPLICAS_COUNT * LOCAL_COUNT
    postgres = f'store = "postgres"\n[postgres]\ndsn = "{await server.new_database("bench")}"\n'
    cluster = Cluster(directory, f"{postgres}[local]\nallow_shared_store = true\n")
    (leader, _), (standby, address) = cluster.daemon("local"), cluster.daemon("local")
    try:
        with (cluster.directory / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            await leader.start()
            standby.spawn()
            await until_role(standby, "standby")
            tokens = await cluster.start_gangs(leader, gangs_count, REPLICAS_COUNT)
            with training(address, tokens, ramp_s=RAMP_S):  # the standby redirects them to the leader
                await until_connected(leader, processes_count)
                writers = asyncio.gather(*(write(address, token) for token in tokens))
                await anyio.sleep(SETTLE_S / 2)
                leader.kill()
                await until_role(standby, "leader")
                latencies_ms = asyncio.create_task(status_ms(standby, 45))
                await until_connected(standby, processes_count)
                lost_count, slowest_ms = sum(await writers), (await latencies_ms)[-1]
        lost_count += await lost_outputs_count(standby, gangs_count)
        async with standby.client() as client:
            (series,) = (await client.series("1", points=0)).series
        assert series.steps == tuple(range(len(series.steps))) and not series.gaps
        terms_count = await metric(standby, "ffd_reigns_total")
    finally:
        leader.stop()
        standby.stop()
    lease = "kept" if terms_count == 1 else "LOST"
    show(
        [
            (f"failover with {processes_count:,} processes: lease", lease, ""),
            ("  checkpoints and outputs lost", str(lost_count), f"of {2 * gangs_count * WRITES_COUNT:,}"),
            ("  slowest status while they reconnect", f"{slowest_ms:.0f} ms", ""),
        ]
    )


def main(*arguments: str) -> None:
    raise_limit()
    options = dict(each.split("=") for each in arguments if "=" in each)
    gangs_count, measure_s = int(options.pop("gangs", GANGS_COUNT)), int(options.pop("seconds", MEASURE_S))
    if options:
        raise SystemExit(f"unknown argument {', '.join(options)}; choose from: gangs, seconds")
    cases = [each for each in arguments if "=" not in each] or ["1", "2", "3"]
    with scratch() as directory:
        if "1" in cases:
            anyio.run(progress, directory, gangs_count, measure_s)
        if "2" in cases:
            anyio.run(gang, directory)
        if "3" in cases:
            server = PostgresServer()
            server.start()
            try:
                anyio.run(failover, directory, server, gangs_count)
            finally:
                server.remove()
