"""Measure throughput and step latency with a local Postgres server that syncs every commit.

One baseline replays the daemon's commits in sequence. The other commits a single row at a time.

`./dev bench postgres 10000000` instead compares a database that holds that many finished tasks with an empty one.
"""

import statistics
import time
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, NamedTuple

import anyio
import asyncpg
import msgspec

from bench import postgres_history
from bench.daemon import document, scratch
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.daemon.dependencies import Dependencies
from ffd.host.config import settings
from ffd.plugins.ports import Batch, Head
from ffd.plugins.store.postgres.store import PostgresStore
from ffd.testing.postgres import PostgresServer

NOOP = {"command": ["true"]}
COUNT, CHAIN_COUNT, REPETITIONS, ROWS_COUNT = 5000, 300, 9, 300
POLL_INTERVAL_S = 0.005
QUIET = '[telemetry]\nlog_level = "error"\n'


class Recorder:
    """A store wrapper that records each committed batch and the time at which it became durable."""

    def __init__(self, store: Any, batches: list[Batch], durable_at_s: list[float]) -> None:
        self._store = store
        self._batches = batches
        self._durable_at_s = durable_at_s

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    async def commit(self, batch: Batch) -> Head:
        self._batches.append(batch)
        head = await self._store.commit(batch)
        self._durable_at_s.append(time.perf_counter())
        return head


class Recording(NamedTuple):
    """The timings and commits of a workflow run, from submission to completion."""

    elapsed_s: float
    step_s: float  # Mean time between commits after the workflow was accepted.
    batches: list[Batch]
    before: int  # The number of leading batches that belong to the daemon's startup.


class Timing(NamedTuple):
    """The timings of a workflow run and of a baseline that replays its commits."""

    elapsed_s: float
    step_s: float
    replay_s: float  # Time to replay the commits without the daemon.
    replay_step_s: float


class Bench:
    """A benchmark harness that runs daemons against one Postgres server."""

    def __init__(self, server: PostgresServer, directory: str) -> None:
        self.server, self.directory = server, directory
        self.config = Path(directory) / "ffd.toml"

    async def new_database(self) -> None:
        self.use(await self.server.new_database("bench"))

    def use(self, dsn: str) -> None:
        self.config.write_text(f'[daemon]\nstore = "postgres"\n[postgres]\ndsn = "{dsn}"\n{QUIET}')

    def settings(self) -> settings.Settings:
        return settings.load(self.config.read_text(), str(self.config))

    async def run(self, tasks: dict[str, object]) -> Timing:
        await self.new_database()
        recording = await self.run_workflows(tasks)
        await self.new_database()
        async with PostgresStore(self.settings().of_plugin("postgres"), mkdtemp(dir=self.directory)) as store:
            await store.hold("bench", "", 3_600_000, 0)
            for batch in recording.batches[: recording.before]:
                await store.commit(batch)
            recorder = Recorder(store, [], replayed_at_s := [time.perf_counter()])
            for batch in recording.batches[recording.before :]:
                await recorder.commit(batch)
            replay_s, replay_step_s = replayed_at_s[-1] - replayed_at_s[0], _step_s(replayed_at_s[1:])
            return Timing(recording.elapsed_s, recording.step_s, replay_s, replay_step_s)

    async def run_workflows(self, *workflows: dict[str, object]) -> Recording:
        """Run workflows against the current database and record their commits.

        The daemon uses `accept_loss`, which makes it skip to workflow IDs that have never been used.
        """
        state, configured = mkdtemp(dir=self.directory), self.settings()
        daemon = msgspec.structs.replace(
            configured.daemon,
            state_dir=state,
            runtime="virtual",
            pretend="64x8:H100",
            listen=(f"unix:{state}/s",),
            accept_loss=True,
        )
        batches: list[Batch] = []
        durable_at_s: list[float] = []

        async def record(deps: Dependencies) -> Dependencies:
            return msgspec.structs.replace(deps, store=Recorder(deps.store, batches, durable_at_s))

        async with bootstrap.running(msgspec.structs.replace(configured, daemon=daemon), record) as running:
            await running.daemon.entered.wait()
            async with await Client.connect(running.address) as client:
                before = len(batches)
                start = time.perf_counter()
                for tasks in workflows:
                    await client.submit(document("bench", tasks))
                while (await running.engine.status()).workflow_count:
                    await anyio.sleep(POLL_INTERVAL_S)
                elapsed_s = time.perf_counter() - start
        return Recording(elapsed_s, _step_s(durable_at_s[before:]), batches, before)

    async def bare_commit_s(self) -> float:
        db = await asyncpg.connect(self.server.dsn("bench"))
        await db.execute("CREATE TABLE bare(state text)")
        start = time.perf_counter()
        for _ in range(ROWS_COUNT):
            await db.execute("INSERT INTO bare VALUES($1)", "succeeded")
        elapsed_s = time.perf_counter() - start
        await db.execute("DROP TABLE bare")
        await db.close()
        return elapsed_s / ROWS_COUNT


def _step_s(durable_at_s: list[float]) -> float:
    return (durable_at_s[-1] - durable_at_s[0]) / (len(durable_at_s) - 1)


def main(ended_count: str = "") -> None:
    """Run the standard benchmark, or the large-history benchmark with `ended_count` finished tasks."""
    server = PostgresServer()
    server.start()
    bootstrap.tune()
    try:
        with scratch() as directory:
            if ended_count:
                anyio.run(_measure_large_history, Bench(server, directory), int(ended_count))
            else:
                anyio.run(_main, Bench(server, directory))
    finally:
        server.remove()


FAN: dict[str, object] = {
    "first": NOOP,
    "work": {**NOOP, "needs": ["first"], "foreach": list(range(COUNT))},
    "last": {**NOOP, "needs": ["work"]},
}
CHAIN: dict[str, object] = {f"t{k}": {**NOOP, "needs": [f"t{k - 1}"] if k else []} for k in range(CHAIN_COUNT)}


async def _measure_large_history(bench: Bench, count: int) -> None:
    """Compare an empty database with one that holds `count` finished tasks, alternating between the two.

    Half of the finished tasks belong to fan-outs and half to chains.
    """
    full = await bench.server.new_database("full")
    bench.use(full)
    await bench.run_workflows(FAN, *[CHAIN] * (COUNT // CHAIN_COUNT))
    start = time.perf_counter()
    stored_count = await postgres_history.populate(full, count)
    print(f"{stored_count:,} finished tasks stored in {time.perf_counter() - start:.0f} s", flush=True)
    fans: list[tuple[float, float]] = []
    steps: list[tuple[float, float]] = []
    for repetition in range(REPETITIONS):
        took: dict[bool, tuple[float, float]] = {}
        for is_full in (repetition % 2 == 0, repetition % 2 == 1):
            if is_full:
                bench.use(full)
            else:
                await bench.new_database()
            took[is_full] = ((await bench.run_workflows(FAN)).elapsed_s, (await bench.run_workflows(CHAIN)).step_s)
        fans.append((took[False][0], took[True][0]))
        steps.append((took[False][1], took[True][1]))
    rows = []
    for label, pairs in (("1 -> 5000 -> 1 no-op tasks", fans), ("one step of a chain", steps)):
        ratio = statistics.median(with_history / empty for empty, with_history in pairs)
        empty_ms, history_ms = [statistics.median(column) * 1000 for column in zip(*pairs, strict=True)]
        measured = f"x {ratio:.2f} ({empty_ms:.2f} -> {history_ms:.2f} ms)"
        rows.append((f"{label}, relative to an empty database", measured, verdict(ratio, 1.2, 1.05, less=True)))
    show(rows)


async def _main(bench: Bench) -> None:
    fans = [await bench.run(FAN) for _ in range(REPETITIONS)]
    speeds = [((COUNT + 2) / timing.elapsed_s, timing.replay_s / timing.elapsed_s) for timing in fans]
    steps = []
    for _ in range(REPETITIONS):
        timing = await bench.run(CHAIN)
        bare_s = await bench.bare_commit_s()
        steps.append((timing.step_s, timing.step_s / bare_s, timing.replay_step_s / bare_s))
    speed, throughput_ratio = map(statistics.median, zip(*speeds, strict=True))
    step_s, ratio, replay_ratio = map(statistics.median, zip(*steps, strict=True))
    show(
        [
            ("1 -> 5000 -> 1 no-op tasks", f"{speed:,.0f} tasks/s", ""),
            ("throughput relative to baseline", f"{throughput_ratio:.2f}", verdict(throughput_ratio, 0.4, 0.6)),
            ("one step of a chain", f"{step_s * 1000:.2f} ms", ""),
            ("step time relative to a single-row commit", f"x {ratio:.2f}", verdict(ratio, 1.6, 1.3, less=True)),
            ("baseline step time relative to a single-row commit", f"x {replay_ratio:.2f}", ""),
        ]
    )
