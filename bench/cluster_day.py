"""Run a day's workflows through a real daemon, kill it halfway, and check that nothing is lost or doubled.

    ./dev bench cluster_day       30,000 workflows of 20 projects on 500 nodes with 8 GPUs each
    ./dev bench cluster_day 10    a tenth of the workflows and nodes

The daemon uses Postgres, TLS, tokens, quotas, secrets, the result cache, the audit log, a schedule, export to Redis,
cold logs and the archive. It uses no code snapshots, artifacts or single sign-on. Time is compressed: tasks last
seconds, and users submit as fast as workflows end, so that work is always pending. `patience_ms` is scaled to match,
and successful workflows expire after a second. `bench.full_cluster` describes the setup.

The exit code is 1 if a workflow, attempt, output, acknowledged checkpoint, audit entry, exported event or archived
workflow is lost or doubled, or if `ffd fsck` finds an error. Only a sample of the archived workflows is read back.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import patch

import anyio
import anyio.to_thread
import msgspec
from redis.asyncio import Redis

from bench.daemon import scratch
from bench.full_cluster.checks import CHECKS, Event, Evidence
from bench.full_cluster.deployment import NODE_GPUS, Deployment, deployed
from bench.full_cluster.nodes import Nodes
from bench.full_cluster.programs import Programs
from bench.full_cluster.workload import GPU_UNITS, NIGHTLY, PROJECTS, submissions
from bench.table import show
from bench.teams import percentile
from ffd.client.client import Client
from ffd.core.pages import PublicEvent, WorkflowPage
from ffd.protocol.schedule_shapes import Timetable
from ffd.protocol.shapes import Submission
from ffd.testing.postgres import free_port

WORKFLOWS_COUNT, NODES_COUNT, MIN_NODES_COUNT = 30_000, 500, 10
WORKFLOWS_PER_S = 30  # tasks last so long that a full cluster finishes this many
UNFINISHED_PER_NODE = 4  # workflows
SUBMITTERS_COUNT = 8
REREAD_COUNT = 100  # archived workflows whose events and log are read back
STALL_S = 300  # the run fails if nothing moves for this long
DIRECTORIES_PER_S = 2_000  # limits the CPU time that counting the local logs takes from the daemon
SETTINGS = """
[scheduling]
patience_ms = {patience_ms}
[retention]
success_ms = "1s"
[archive]
enabled = true
[cold_logs]
store = "blobs"
[[export.sinks]]
name = "bus"
kind = "redis"
url = "redis://127.0.0.1:{redis_port}"
topic = "events"
"""
Row = tuple[str, str, str]


class Day:
    """The users and the operator of a deployment, who gather `evidence` while they use it."""

    def __init__(self, site: Deployment, evidence: Evidence, nodes_count: int) -> None:
        self._site = site
        self._evidence = evidence
        self._slots = asyncio.Semaphore(UNFINISHED_PER_NODE * nodes_count)
        self._ended_count = 0
        self.cpu_s = 0.0  # the daemon's CPU time, once `run` has ended

    async def run(self, workload: list[Submission]) -> list[Row]:
        """Run the workflows until all have ended and are exported and archived, and return the measurements."""
        site, admin, daemon = self._site, self._site.admin, self._site.daemon
        latencies_ms: list[float] = []
        async with anyio.create_task_group() as group:
            group.start_soon(self._follow_events)
            group.start_soon(self._probe, latencies_ms)
            await admin.set_schedule("nightly", Timetable("* * * * *"), NIGHTLY)
            await admin.run_schedule("nightly", NIGHTLY.project)
            start_s, cpu_s, unsent = time.perf_counter(), -daemon.cpu_s(), iter(workload)
            for _ in range(SUBMITTERS_COUNT):
                group.start_soon(self._submit, unsent)
            await self._until_ended(len(workload) // 2)
            before = await site.metrics()
            cpu_s, kill_s = cpu_s + daemon.cpu_s(), time.perf_counter()
            daemon.kill()
            await daemon.start()
            outage_s = time.perf_counter() - kill_s
            await self._until_ended(len(workload))
            await admin.pause_schedule("nightly", NIGHTLY.project)
            run_s = time.perf_counter() - start_s
            await _until_zero("unfinished, unexported or unarchived work", self._backlog)
            archive_s = time.perf_counter() - start_s - run_s
            group.cancel_scope.cancel()
        self.cpu_s = cpu_s + daemon.cpu_s()
        cpu_ms, metrics = self.cpu_s * 1e3 / len(workload), await site.metrics()
        terms_count = int(before["ffd_reigns_total"] + metrics["ffd_reigns_total"])
        busy_share = 1 - before["ffd_free_gpus"] / before["ffd_gpus"]
        return [
            ("run time", f"{run_s:,.0f} s", f"{len(workload) / run_s:.1f} workflows/s"),
            ("then until all are archived", f"{archive_s:,.0f} s", ""),
            ("daemon CPU per workflow", f"{cpu_ms:.1f} ms", f"{cpu_ms * WORKFLOWS_COUNT / 864_000:.1f}% of a core-day"),
            ("daemon memory at the end", f"{daemon.rss_bytes() / 1e6:.0f} MB", ""),
            (
                "status p99",
                f"{percentile(latencies_ms, 0.99):.0f} ms",
                f"median {percentile(latencies_ms, 0.5):.0f} ms",
            ),
            ("kill -9 until leader again", f"{outage_s:.1f} s", f"{busy_share:.0%} of the GPUs were in use"),
            ("leader terms", f"{terms_count}", "2 if the lease was never lost"),
        ]

    async def _submit(self, unsent: Iterator[Submission]) -> None:
        for submission in unsent:
            await self._slots.acquire()
            result = await self._submitter_of(submission).submit_one(submission)
            self._evidence.accepted.append((submission, result))

    def _submitter_of(self, submission: Submission) -> Client:
        return self._site.users[submission.project]

    async def _follow_events(self) -> None:
        async for batch in self._site.admin.events(token="0.0"):
            assert not batch.gap, "the event stream skipped events"
            for event in batch.events:
                self._evidence.streamed.append(Event.of(event))
                if event.type == "workflow.ended" and event.project in PROJECTS:
                    self._ended_count += 1
                    self._slots.release()

    async def _probe(self, latencies_ms: list[float]) -> None:
        """Time `status` calls, except those that a restart interrupts."""
        pid = 0
        while True:
            start_s, status = time.perf_counter(), await self._site.admin.status()
            if status.pid == pid:
                latencies_ms.append((time.perf_counter() - start_s) * 1e3)
            pid = status.pid
            await anyio.sleep(0.2)

    async def _until_ended(self, count: int) -> None:
        async def remaining() -> int:
            return max(0, count - self._ended_count)

        await _until_zero("workflows", remaining)

    async def _backlog(self) -> int:
        """Return a measure of the work that the daemon has left, which changes whenever it makes progress."""
        admin = self._site.admin
        await anyio.sleep(0.3)
        if unfinished_count := (await admin.status()).workflow_count:
            return unfinished_count
        unsent_count = sum(sink.state != "idle" for sink in await admin.sinks())
        if not await admin.list(states=["succeeded"], limit=1):
            return unsent_count
        # Each shipped log is deleted at once, but its directory stays until a whole batch is archived, for minutes.
        logs = await anyio.to_thread.run_sync(list, os.walk(self._site.daemon.state / "logs"))
        await anyio.sleep(len(logs) / DIRECTORIES_PER_S)
        return unsent_count + sum(1 + len(files) for _, _, files in logs)


async def _until_zero(what: str, remaining: Callable[[], Awaitable[int]]) -> None:
    last_count, changed_s = 0, time.monotonic()
    while count := await remaining():
        if count != last_count:
            last_count, changed_s = count, time.monotonic()
        if time.monotonic() - changed_s > STALL_S:
            raise TimeoutError(f"no progress for {STALL_S} s while waiting for {what} ({count})")
        await anyio.sleep(0.05)


async def _list_all(client: Client, *, archived: bool) -> list[WorkflowPage]:
    found: list[WorkflowPage] = []
    while page := await client.list(archived=archived, outputs=True, before=found[-1].id if found else 0):
        found += page
    return found


async def _read_records(site: Deployment, evidence: Evidence, redis_port: int) -> None:
    """Add what the sink and the daemon have recorded to the evidence."""
    admin, after = site.admin, "0"
    async with Redis(host="127.0.0.1", port=redis_port) as redis:
        while entries := await redis.xrange("events", f"({after}", count=10_000):
            evidence.exported += [Event.of(msgspec.json.decode(e[b"event"], type=PublicEvent)) for _, e in entries]
            after = entries[-1][0].decode()
    archived = await _list_all(admin, archived=True)
    evidence.listed = [*await _list_all(admin, archived=False), *archived]
    evidence.audit = [entry async for entry in admin.audit()]
    last_attempts = {each.workflow: each for each in evidence.subjects("attempt.ended", "succeeded")}
    for page in archived[:: max(10, len(archived) // REREAD_COUNT)]:
        ref, attempt = str(page.id), last_attempts[page.id]
        batches = admin.events(ref, token="0.0", follow=False)
        evidence.reread[page.id] = [Event.of(event) async for batch in batches for event in batch.events]
        chunk = await admin.read_log(ref, attempt.task, item=attempt.item, attempt=attempt.attempt)
        evidence.logs[attempt] = chunk.data


def _fsck(site: Deployment) -> list[str]:
    site.daemon.stop()
    command = [sys.executable, "-m", "ffd.cli.main", "fsck", "--config", site.config, "--state", site.daemon.state]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return (result.stdout + result.stderr).splitlines() if result.returncode else []


@asynccontextmanager
async def day_site(divisor: int, more_settings: str = "") -> AsyncIterator[tuple[Deployment, Evidence, int, int]]:
    """Deploy a fraction of the cluster. Yield it with its evidence, its number of nodes and the port of Redis."""
    from support.servers.redis import redis_server  # `deployment` has put it on the path

    nodes_count, redis_port = max(MIN_NODES_COUNT, NODES_COUNT // divisor), free_port()
    unit_s = nodes_count * NODE_GPUS / (GPU_UNITS * WORKFLOWS_PER_S)
    programs = Programs(unit_s, uses_sdk=True)
    programs.released.set()
    evidence = Evidence(Nodes(programs.run), programs)
    settings = SETTINGS.format(patience_ms=int(unit_s * 500), redis_port=redis_port)
    with scratch() as directory, redis_server(Path(directory), redis_port):
        async with deployed(evidence.nodes, nodes_count, settings + more_settings) as site:
            yield site, evidence, nodes_count, redis_port


async def run(divisor: int) -> tuple[Evidence, list[Row], dict[str, list[str]]]:
    """Run a fraction of the day, print the results, and return the evidence, measurements and each check's problems."""
    async with day_site(divisor) as (site, evidence, nodes_count, redis_port):
        rows = await Day(site, evidence, nodes_count).run(submissions(WORKFLOWS_COUNT // divisor))
        await _read_records(site, evidence, redis_port)
        problems = {check.__name__.replace("_", " "): list(check(evidence)) for check in CHECKS}
        problems["store (ffd fsck)"] = _fsck(site)
        rows = _totals(evidence, nodes_count) + rows
        report(rows, problems)
    return evidence, rows, problems


def _totals(evidence: Evidence, nodes_count: int) -> list[Row]:
    stops_count, resumes_count = len(evidence.subjects("attempt.stopping")), evidence.programs.resumes_count
    return [
        ("workflows", f"{len(evidence.accepted):,}", f"on {nodes_count} nodes"),
        ("attempts", f"{len(evidence.nodes.starts):,}", f"{stops_count:,} stopped, {resumes_count:,} resumed"),
        ("processes with the SDK", f"{evidence.programs.processes_count:,}", ""),
        ("events", f"{len(evidence.exported):,}", ""),
    ]


def report(rows: list[Row], problems: dict[str, list[str]]) -> None:
    """Print the results at once, because deleting a day's files can take many minutes."""
    checks = [
        (f"check of {name}", f"{len(found):,} problems" if found else "ok", "; ".join(found[:3]))
        for name, found in problems.items()
    ]
    show(rows + checks)
    sys.stdout.flush()


def main(divisor: str = "1") -> None:
    with patch("ffd.sdk.task_api.link.notice"):  # Every process would report the restart.
        _, _, problems = anyio.run(run, int(divisor))
    if any(problems.values()):
        sys.exit(1)
