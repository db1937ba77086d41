"""Postgres as the store, on this machine and with every commit synced: tasks a second, one step, and two head nodes.

Floors: a bare client that makes the commits of the same run again, one after the other, and one that commits a row.
`postgres 10000000`: instead, what so many ended tasks in the database cost, against an empty one.
"""

from __future__ import annotations

import statistics
import time
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, NamedTuple

import anyio
import asyncpg
import msgspec

from bench import ended
from bench.daemon import Daemon, document, scratch
from bench.table import show, verdict
from ffd import settings
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.daemon.dependencies import Dependencies
from ffd.errors import FfdError
from ffd.plugins.ports import Batch, Head
from ffd.plugins.store.postgres.store import PostgresStore
from ffd.testing.postgres import PostgresServer

NOOP = {"command": ["true"]}
COUNT, CHAIN_COUNT, TURNS_COUNT, ROWS_COUNT = 5000, 300, 9, 300
NODES = ("--runtime", "virtual", "--pretend", "64x8:H100")
LOOK_S = 0.005
QUIET = '[telemetry]\nlog_level = "error"\n'


class Recorder:
    """A store that remembers what it was given, and when it was durable."""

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


class Played(NamedTuple):
    """A workflow from its submission to its end. `before`: commits of the daemon's start."""

    elapsed_s: float
    step_s: float  # from one commit to the next, once it was accepted
    batches: list[Batch]
    before: int


class Turn(NamedTuple):
    """The same, and the same commits by a bare client."""

    elapsed_s: float
    step_s: float
    replay_s: float  # what the same commits take alone
    replay_step_s: float


class Bench:
    """One server; each daemon gets an empty database."""

    def __init__(self, server: PostgresServer, folder: str) -> None:
        self.server, self.folder = server, folder
        self.config = Path(folder) / "ffd.toml"

    async def new_database(self) -> None:
        self.use(await self.server.new_database("bench"))

    def use(self, dsn: str) -> None:
        self.config.write_text(f'[daemon]\nstore = "postgres"\n[postgres]\ndsn = "{dsn}"\n{QUIET}')

    def settings(self) -> settings.Settings:
        return settings.load(self.config.read_text(), str(self.config))

    async def run(self, tasks: dict[str, object]) -> Turn:
        await self.new_database()
        played = await self.play(tasks)
        await self.new_database()
        async with PostgresStore(self.settings().of_plugin("postgres"), mkdtemp(dir=self.folder)) as store:
            await store.hold("bench", "", 3_600_000, 0)
            for batch in played.batches[: played.before]:
                await store.commit(batch)
            alone = Recorder(store, [], replayed_at_s := [time.perf_counter()])
            for batch in played.batches[played.before :]:
                await alone.commit(batch)
            replay_s, replay_step_s = replayed_at_s[-1] - replayed_at_s[0], _step_s(replayed_at_s[1:])
            return Turn(played.elapsed_s, played.step_s, replay_s, replay_step_s)

    async def play(self, *workflows: dict[str, object]) -> Played:
        """On the database as it is. Its daemon takes numbers that no workflow had before (`accept_loss`)."""
        state, given = mkdtemp(dir=self.folder), self.settings()
        daemon = msgspec.structs.replace(
            given.daemon,
            state_dir=state,
            runtime="virtual",
            pretend="64x8:H100",
            listen=(f"unix:{state}/s",),
            accept_loss=True,
        )
        batches: list[Batch] = []
        durable_at_s: list[float] = []

        async def record(parts: Dependencies) -> Dependencies:
            return msgspec.structs.replace(parts, store=Recorder(parts.store, batches, durable_at_s))

        async with bootstrap.running(msgspec.structs.replace(given, daemon=daemon), record) as found:
            await found.daemon.entered.wait()
            async with await Client.connect(found.address) as client:
                before = len(batches)
                start = time.perf_counter()
                for tasks in workflows:
                    await client.submit(document("bench", tasks))
                while (await found.engine.status()).workflow_count:
                    await anyio.sleep(LOOK_S)
                elapsed_s = time.perf_counter() - start
        return Played(elapsed_s, _step_s(durable_at_s[before:]), batches, before)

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

    async def takeover_s(self, *, clean: bool) -> float:
        """From the end of the leader until the other has accepted a workflow."""
        await self.new_database()
        leader, standby = [
            Daemon(Path(mkdtemp(dir=self.folder)), "--config", str(self.config), *NODES) for _ in range(2)
        ]
        await leader.start()
        standby.spawn()
        while not await _stands_by(standby):
            await anyio.sleep(0.05)
        async with standby.client() as client:
            start = time.perf_counter()
            if clean:
                async with leader.client() as other:
                    await other.stop_daemon()
            else:
                leader.kill()
            while True:
                try:
                    await client.submit(document("bench", {"a": NOOP}), key="first")
                    break
                except FfdError:
                    await anyio.sleep(0.01)
            elapsed_s = time.perf_counter() - start
        leader.stop()
        standby.stop()
        return elapsed_s


def _step_s(durable_at_s: list[float]) -> float:
    return (durable_at_s[-1] - durable_at_s[0]) / (len(durable_at_s) - 1)


async def _stands_by(standby: Daemon) -> bool:
    try:
        async with standby.client() as client:
            return (await client.status()).role == "standby"
    except FfdError:  # it starts
        return False


def main(ended_count: str = "") -> None:
    """`ended_count`: tasks that have ended before."""
    server = PostgresServer()
    server.start()
    bootstrap.tune()
    try:
        with scratch() as folder:
            if ended_count:
                anyio.run(_beside_ended, Bench(server, folder), int(ended_count))
            else:
                anyio.run(_main, Bench(server, folder))
    finally:
        server.remove()


FAN: dict[str, object] = {
    "first": NOOP,
    "work": {**NOOP, "needs": ["first"], "foreach": list(range(COUNT))},
    "last": {**NOOP, "needs": ["work"]},
}
CHAIN: dict[str, object] = {f"t{k}": {**NOOP, "needs": [f"t{k - 1}"] if k else []} for k in range(CHAIN_COUNT)}


async def _beside_ended(bench: Bench, count: int) -> None:
    """Half of them in fan-outs, half in chains. An empty database and this one take turns."""
    full = await bench.server.new_database("full")
    bench.use(full)
    await bench.play(FAN, *[CHAIN] * (COUNT // CHAIN_COUNT))
    start = time.perf_counter()
    found = await ended.multiply(full, count)
    print(f"{found:,} ended tasks stored in {time.perf_counter() - start:.0f} s", flush=True)
    fans: list[tuple[float, float]] = []
    steps: list[tuple[float, float]] = []
    for turn in range(TURNS_COUNT):
        took: dict[bool, tuple[float, float]] = {}
        for is_full in (turn % 2 == 0, turn % 2 == 1):
            if is_full:
                bench.use(full)
            else:
                await bench.new_database()
            took[is_full] = ((await bench.play(FAN)).elapsed_s, (await bench.play(CHAIN)).step_s)
        fans.append((took[False][0], took[True][0]))
        steps.append((took[False][1], took[True][1]))
    rows = []
    for what, pairs in (("1 -> 5000 -> 1 no-op tasks", fans), ("one step of a chain", steps)):
        times = statistics.median(beside / empty for empty, beside in pairs)
        empty_ms, beside_ms = [statistics.median(column) * 1000 for column in zip(*pairs, strict=True)]
        figure = f"x {times:.2f} ({empty_ms:.2f} -> {beside_ms:.2f} ms)"
        rows.append((f"{what}, beside them", figure, verdict(times, 1.2, 1.05, less=True)))
    show(rows)


async def _main(bench: Bench) -> None:
    fans = [await bench.run(FAN) for _ in range(TURNS_COUNT)]
    speeds = [((COUNT + 2) / turn.elapsed_s, turn.replay_s / turn.elapsed_s) for turn in fans]
    steps = []
    for _ in range(TURNS_COUNT):
        turn = await bench.run(CHAIN)
        bare_s = await bench.bare_commit_s()
        steps.append((turn.step_s, turn.step_s / bare_s, turn.replay_step_s / bare_s))
    speed, share = map(statistics.median, zip(*speeds, strict=True))
    step_s, times, replay_times = map(statistics.median, zip(*steps, strict=True))
    killed_s = max([await bench.takeover_s(clean=False) for _ in range(3)])
    stopped_s = max([await bench.takeover_s(clean=True) for _ in range(3)])
    show(
        [
            ("1 -> 5000 -> 1 no-op tasks", f"{speed:,.0f} tasks/s", ""),
            ("against a bare client with the same commits", f"{share:.2f}", verdict(share, 0.4, 0.6)),
            ("one step of a chain", f"{step_s * 1000:.2f} ms", ""),
            ("against a bare commit", f"x {times:.2f}", verdict(times, 1.6, 1.3, less=True)),
            ("of it the same commit by a bare client", f"x {replay_times:.2f}", ""),
            ("kill -9 of the leader to the next decision", f"{killed_s:.1f} s", verdict(killed_s, 12, 5, less=True)),
            ("the same after a clean stop", f"{stopped_s:.2f} s", verdict(stopped_s, 1, 0.3, less=True)),
        ]
    )
