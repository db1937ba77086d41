"""Measure event export against bare clients of real brokers, and its effect on task throughput.

The export is a replay of a stored SQLite log, so it includes reading, converting and encoding the events. The bare
client gets the same messages already encoded, and keeps 1,000 in flight.
"""

import asyncio
import statistics
import sys
import time
from pathlib import Path
from typing import Any

import anyio
import msgspec

from bench.daemon import Daemon, daemon, document, follow, scratch
from bench.table import show
from ffd.client.client import Client

TESTS = Path(__file__).parents[1] / "tests"
TASKS_COUNT, IN_FLIGHT, ROUNDS = 10_000, 1_000, 5
DAEMON = ("--runtime", "virtual", "--pretend", "64x8:H100")
Record = tuple[str, bytes, bytes]  # the deduplication key, the workflow ID and the event


def config(directory: str, kind: str, url: str, topic: str) -> tuple[str, str]:
    path = Path(directory) / f"{topic}.toml"
    path.write_text(f'[[export.sinks]]\nname = "out"\nkind = "{kind}"\nurl = "{url}"\ntopic = "{topic}"\n')
    return "--config", str(path)


async def run_tasks(client: Client, count: int) -> None:
    number = (await client.status()).commit_number
    await client.submit(document("noop", {"work": {"command": ["true"], "foreach": list(range(count))}}))
    await follow(client, f"{number}.999999", 1)


async def until_exported(client: Client) -> None:
    while any(sink.state == "sending" for sink in await client.sinks()):
        await anyio.sleep(0.01)


async def bare_redis(backend: Any, chunks: list[list[Record]]) -> float:
    async with backend.client() as client:
        await client.ping()
        start = time.perf_counter()
        for chunk in chunks:
            pipeline = client.pipeline(transaction=False)
            for key, _, body in chunk:
                pipeline.xadd(backend.topic, {"key": key, "event": body})
            await pipeline.execute()
        return time.perf_counter() - start


async def bare_nats(backend: Any, chunks: list[list[Record]]) -> float:
    async with backend.jetstream() as jetstream:
        start, publish = time.perf_counter(), jetstream.publish_async
        for chunk in chunks:
            acks = [await publish(backend.topic, body, headers={"Nats-Msg-Id": key}) for key, _, body in chunk]
            await asyncio.gather(*acks)
        return time.perf_counter() - start


async def bare_kafka(backend: Any, chunks: list[list[Record]]) -> float:
    from aiokafka import AIOKafkaProducer

    async with AIOKafkaProducer(**backend.client_options(), enable_idempotence=True, max_batch_size=2**19) as producer:
        start, send = time.perf_counter(), producer.send
        for chunk in chunks:
            acks = [
                await send(backend.topic, body, id_, headers=[("ffd-key", key.encode())]) for key, id_, body in chunk
            ]
            await asyncio.gather(*acks)
        return time.perf_counter() - start


BARE_CLIENTS = {"redis": bare_redis, "nats": bare_nats, "kafka": bare_kafka}


async def against_bare_client(backend: Any, directory: str, count: int) -> tuple[str, str, str]:
    await (backend.reset() if backend.kind == "redis" else backend.reset(max_bytes=2**20))
    options = config(directory, backend.kind, backend.settings.url, backend.topic)
    async with daemon(*DAEMON, *options, inside=directory) as server, server.client() as client:
        await run_tasks(client, count)
        await until_exported(client)
        events = [event async for batch in client.events(token="0.0", follow=False) for event in batch.events]
        pairs = []
        for round_ in range(ROUNDS):
            records = [
                (f"{0:016}-{round_}-{e.id}-{e.at_ms}", b"%d" % e.workflow_id, msgspec.json.encode(e)) for e in events
            ]
            chunks = [records[start : start + IN_FLIGHT] for start in range(0, len(records), IN_FLIGHT)]
            bare_s, start = await BARE_CLIENTS[backend.kind](backend, chunks), time.perf_counter()
            await client.replay_sink("out")
            await until_exported(client)
            pairs.append((bare_s, time.perf_counter() - start))
            assert (await client.sinks())[0].sent_count == len(events)
    bare, exported = (len(events) / statistics.median(times) for times in zip(*pairs, strict=True))
    ratio = statistics.median(bare_s / export_s for bare_s, export_s in pairs)
    return f"export to {backend.kind}", f"{exported:,.0f} events/s, bare {bare:,.0f}", f"{ratio:.2f} (target 0.5)"


async def task_throughput(backend: Any, directory: str, count: int) -> list[tuple[str, str, str]]:
    """Run the same workflow in turn on three daemons. The dead sink is refused at login."""
    await backend.reset()
    url = backend.settings.url
    async with (
        daemon(*DAEMON, inside=directory) as plain,
        daemon(*DAEMON, *config(directory, "redis", url, "healthy"), inside=directory) as healthy,
        daemon(*DAEMON, *config(directory, "redis", url.replace("//", "//no:user@"), "dead"), inside=directory) as dead,
    ):
        servers = {"no sink": plain, "a healthy sink": healthy, "a dead sink": dead}
        rounds = [{name: await timed_run(each, count) for name, each in servers.items()} for _ in range(2 * ROUNDS)][1:]
    rows = []
    for name, target in zip(servers, ("", " (target 0.85)", " (target 0.97)"), strict=True):
        rate = count / statistics.median(each[name][0] for each in rounds)
        wall, cpu = (statistics.median(each["no sink"][n] / each[name][n] for each in rounds) for n in (0, 1))
        memory = f"{rounds[0][name][2] / 2**20:.0f} to {rounds[-1][name][2] / 2**20:.0f} MiB"
        rows.append((f"tasks with {name}", f"{rate:,.0f} tasks/s, {memory}", f"{wall:.2f}{target}, by CPU {cpu:.2f}"))
    return rows


async def timed_run(server: Daemon, count: int) -> tuple[float, float, int]:
    """Return the seconds until the workflow ends, the CPU seconds until it is exported, and the daemon's memory."""
    async with server.client() as client:
        start, cpu_s = time.perf_counter(), server.cpu_s()
        await run_tasks(client, count)
        wall_s = time.perf_counter() - start
        await until_exported(client)
        return wall_s, server.cpu_s() - cpu_s, server.rss_bytes()


def main(percent: str = "100") -> None:
    sys.path.append(str(TESTS))
    from support.export.destinations import backend_of

    count, rows = TASKS_COUNT * int(percent) // 100, []
    with scratch() as directory:
        for kind in BARE_CLIENTS:
            with backend_of(kind, Path(directory) / kind) as backend:
                if kind == "redis":
                    rows += anyio.run(task_throughput, backend, directory, count)
                rows.append(anyio.run(against_bare_client, backend, directory, count))
    show(rows)
