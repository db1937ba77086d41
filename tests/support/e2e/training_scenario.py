"""Disturb a data-parallel training run in every way, and check that its result equals that of an undisturbed run.

The programs in `training/` do not import ffd. They report each step to a monitor and wait for its response. The monitor
withholds one response for each fault, so that the fault happens at its planned step on a machine of any speed:

    step 23, rank 1: kill      ->  attempt 1 fails with `error`; attempt 2 resumes from step 21
    step 41, rank 0: silence   ->  rank 1 fails first, but the cause of attempt 2 is `node-lost`

The task may fail only as often as a rank is killed, so a failure that is wrongly charged to the program ends the run.
"""

import asyncio
import contextlib
import json
import os
import random
import shutil
import signal
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, NamedTuple

from ffd.core.pages import AttemptPage, PublicEvent
from ffd.plugins.runtime.local.supervisor import LOCK
from support.e2e.harness import RealDaemon

PROGRAMS = Path(__file__).with_name("training")
STEPS_APART, SAVE_EVERY = 20, 7
WAIT_S = 180
CAUSES = {  # For each kind of fault, the causes with which it may end the attempt.
    "kill": {"error"},
    "shut_down": {"evicted", "node-lost"},
    "silence": {"node-lost"},
    "preempt": {"preempted"},
    "kill_daemon": set(),
    "kill_daemon_and_rank": {"error"},
}
KINDS = [*["kill", "shut_down", "silence", "preempt"] * 3, *["kill_daemon", "kill_daemon_and_rank"] * 2]
# Preempt at once, and let a node that has failed other tasks too return quickly.
SCHEDULING = '[scheduling]\npatience_ms = 0\nquarantine_ms = "1s"\nquarantine_max_ms = "1s"\n'
NODE = {"gpus": 1}  # Every node has one GPU.


class Fault(NamedTuple):
    kind: str
    step: int
    rank: int


class LocalMachine:
    """The place where the training runs. On the local runtime, all nodes fail together.

    Attributes:
        host: The address at which tasks reach the monitor.
        task_fields: Fields that every task needs to run the program.
    """

    host = "127.0.0.1"

    def __init__(self, daemon: RealDaemon, python: str, nodes_count: int) -> None:
        self.daemon, self.python, self.nodes_count = daemon, python, nodes_count
        self.task_fields: dict[str, Any] = {"env": {}}

    @contextlib.asynccontextmanager
    async def shut_down(self, node: str, pid: int) -> AsyncIterator[None]:
        """Shut a node down in an orderly way, and bring it back afterwards. `pid` is the rank that runs on it."""
        os.kill(self._supervisor_pid(), signal.SIGTERM)
        os.kill(pid, signal.SIGTERM)
        yield

    @contextlib.asynccontextmanager
    async def silence(self, node: str, pid: int) -> AsyncIterator[None]:
        """Cut a node's power, and restore it afterwards."""
        os.kill(self._supervisor_pid(), signal.SIGKILL)
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
        yield

    def notice_silence(self, node: str) -> None:
        """Let the cluster notice that a node is silent. The local runtime needs no help."""

    def _supervisor_pid(self) -> int:
        return int((self.daemon.state / "runs" / LOCK).read_text())


class Monitor:
    """The server to which the ranks report their steps.

    Attributes:
        plan: The faults that have yet to happen.
        due: For each fault whose step is reached, the function that lets its rank continue.
        first_steps: The step from which each attempt started.
    """

    def __init__(self) -> None:
        self.plan: list[Fault] = []
        self.due: asyncio.Queue[Callable[[], None]] = asyncio.Queue()
        self.first_steps: list[int] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        is_first = True
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            async for line in reader:
                rank, step = map(int, line.split())
                if is_first and rank == 0:
                    self.first_steps.append(step)
                is_first = False
                if self.plan and (self.plan[0].step, self.plan[0].rank) == (step, rank):
                    self.plan.pop(0)
                    self.due.put_nowait(lambda: writer.write(b"."))
                else:
                    writer.write(b".")


class Training:
    """One run of the training workflow."""

    def __init__(self, site: LocalMachine, program: str, address: str) -> None:
        self.site, self.daemon, self.program, self.address = site, site.daemon, program, address
        self.name = ""

    async def submit(self, project: Path, steps: int, retries: int) -> None:
        fields, command = self.site.task_fields, [self.site.python, self.program]
        stored = {"artifacts": {"model": {"path": "out/model", "store": True}}}
        train = {
            "command": [*command, str(steps)],
            "env": {**fields["env"], "TRAINING_MONITOR": self.address, "OPENBLAS_NUM_THREADS": "1"},
            "gang": self.site.nodes_count,
            "resources": NODE,
            "inputs": {
                "out/model": "${{ tasks.init.artifacts.model.uri }}",
                "reference": {"uri": "${{ tasks.init.artifacts.model.uri }}", "read_only": True},
            },
            "checkpoint": {"path": "out", "grace": "1m"},
            "retry": {"max": retries, "backoff": "100ms", "max_backoff": "100ms"},
        }
        tasks = {"init": fields | stored | {"command": [*command, "init"]}, "train": fields | stored | train}
        source = json.dumps({"name": "training", "code": ".", "tasks": tasks}).encode()
        async with self.daemon.client() as client:
            self.name = str((await client.submit(source, code=str(project))).workflow)

    async def event(self, kind: str, attempt: int = 0) -> PublicEvent:
        """Wait for an event of the workflow, or of one attempt of its training task."""
        async with self.daemon.client() as client, contextlib.aclosing(client.events(self.name, token="0.0")) as stream:
            async for batch in stream:
                for event in batch.events:
                    if event.type == kind and (not attempt or (event.task, event.attempt) == ("train", attempt)):
                        return event
        raise AssertionError(f"the workflow ended without {kind}: {await self.attempts()}")

    async def attempts(self) -> tuple[AttemptPage, ...]:
        async with self.daemon.client() as client:
            return (await client.items(self.name, "train", history=True))[0].attempts

    async def model(self) -> str:
        """Wait for the run to succeed, and return the digest of its final model."""
        ended = await self.event("workflow.ended")
        assert ended.data["state"] == "succeeded", ended
        async with self.daemon.client() as client:
            first, last = [(await client.items(self.name, task))[0].outputs["model"] for task in ("init", "train")]
        assert first["sha256"] != last["sha256"]
        return str(last["sha256"])

    def pid_of(self, rank: int) -> int:
        """Find the program of one rank, by this run's monitor address in its environment."""
        wanted = {f"TRAINING_MONITOR={self.address}".encode(), f"RANK={rank}".encode()}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                is_program = (process / "cmdline").read_bytes().split(b"\0")[1:2] == [self.program.encode()]
                if is_program and wanted <= {*(process / "environ").read_bytes().split(b"\0")}:
                    return int(process.name)
        raise AssertionError(f"rank {rank} is not running")

    async def disturb(self, fault: Fault, proceed: Callable[[], None]) -> None:
        """Inject a fault, and check the cause with which the attempt ends."""
        attempt = (await self.attempts())[-1]
        number, node, pid = attempt.attempt, attempt.nodes[fault.rank], self.pid_of(fault.rank)
        async with contextlib.AsyncExitStack() as repairs:
            match fault.kind:
                case "kill":
                    os.kill(pid, signal.SIGKILL)
                case "shut_down":
                    await repairs.enter_async_context(self.site.shut_down(node, pid))
                case "silence":
                    await repairs.enter_async_context(self.site.silence(node, pid))
                    await self.event("attempt.stopping", number)
                    self.site.notice_silence(node)
                case "preempt":
                    task = {"run": "true", "resources": NODE, "timeout": {"run": "2m"}}
                    urgent = {"name": "urgent", "tasks": {"t": task}}
                    async with self.daemon.client() as client:
                        await client.submit(json.dumps(urgent).encode(), priority=900)
                case "kill_daemon":
                    self.daemon.kill()
                    await self.daemon.start()
                    proceed()
                    return
                case "kill_daemon_and_rank":
                    self.daemon.kill()
                    os.kill(pid, signal.SIGKILL)
                    await self.daemon.start()
            ended = await self.event("attempt.ended", number)
        assert ended.data.get("cause", {}).get("kind") in CAUSES[fault.kind], (fault, ended)


def plan_of(seed: int, ranks: int, kinds: list[str]) -> list[Fault]:
    rng = random.Random(seed)
    kinds = rng.sample(kinds, len(kinds))
    return [
        Fault(kind, (number + 1) * STEPS_APART + rng.randrange(STEPS_APART // 2), rng.randrange(ranks))
        for number, kind in enumerate(kinds)
    ]


async def check_training(site: LocalMachine, program: str, project: Path, seed: int, kinds: list[str] = KINDS) -> None:
    """Run the scenario with one of the programs in `training/`. The daemon must not be running yet."""
    shutil.copytree(PROGRAMS, project, ignore=shutil.ignore_patterns("__pycache__"))
    monitor, plan = Monitor(), plan_of(seed, site.nodes_count, kinds)
    steps = (len(plan) + 2) * STEPS_APART
    await site.daemon.start()
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(_clean_up, site.daemon)
        server = await stack.enter_async_context(await asyncio.start_server(monitor.serve, site.host))
        run = Training(site, program, f"{site.host}:{server.sockets[0].getsockname()[1]}")
        async with asyncio.timeout(WAIT_S):
            await run.submit(project, steps, retries=0)
            expected = await run.model()

        monitor.plan, monitor.first_steps = list(plan), []
        await run.submit(project, steps, retries=sum(CAUSES[fault.kind] == {"error"} for fault in plan))
        for fault in plan:
            async with asyncio.timeout(WAIT_S):
                proceed = await _next_fault(monitor, run)
                if fault is plan[0]:
                    others = await _submit_other_work(site.daemon)
                await run.disturb(fault, proceed)
        async with asyncio.timeout(WAIT_S):
            assert await run.model() == expected

        interruptions = [fault.step for fault in plan if CAUSES[fault.kind]]
        assert len(monitor.first_steps) == len(interruptions) + 1, (monitor.first_steps, await run.attempts())
        for stopped, resumed in zip(interruptions, monitor.first_steps[1:], strict=True):
            assert stopped - SAVE_EVERY <= resumed <= stopped + 1, (interruptions, monitor.first_steps)
        async with site.daemon.client() as client:
            assert (await client.get(others)).state == "running"


async def _next_fault(monitor: Monitor, run: Training) -> Callable[[], None]:
    """Wait until the next fault is due. Fail if the workflow ends first."""
    due, ended = asyncio.ensure_future(monitor.due.get()), asyncio.ensure_future(run.event("workflow.ended"))
    try:
        await asyncio.wait([due, ended], return_when=asyncio.FIRST_COMPLETED)
        assert due.done(), (ended.result(), await run.attempts())
        return due.result()
    finally:
        for task in (due, ended):
            task.cancel()
        await asyncio.gather(due, ended, return_exceptions=True)


async def _submit_other_work(daemon: RealDaemon) -> str:
    """Queue more work in another project than can finish during the run."""
    task = {"run": "sleep 1", "foreach": list(range(2_000)), "resources": NODE, "timeout": {"run": "10m"}}
    async with daemon.client() as client:
        source = json.dumps({"name": "others", "fail_fast": False, "tasks": {"t": task}}).encode()
        return str((await client.submit(source, project="others")).workflow)


async def _clean_up(daemon: RealDaemon) -> None:
    """Cancel the running tasks, which would outlive the daemon, and stop the daemon."""
    try:
        async with asyncio.timeout(WAIT_S), daemon.client() as client:
            for workflow in await client.list(states=["running"]):
                await client.cancel(str(workflow.id), now=True)
                async for _ in client.events(str(workflow.id), token="0.0"):
                    pass
    finally:
        await asyncio.to_thread(daemon.stop)


def check_training_locally(directory: Path, python: str, program: str, nodes_count: int, seed: int) -> None:
    (directory / "ffd.toml").write_text(SCHEDULING)
    daemon = RealDaemon(directory / "d", "--config", str(directory / "ffd.toml"), "--pretend", f"{nodes_count}x1:H100")
    asyncio.run(check_training(LocalMachine(daemon, python, nodes_count), program, directory / "project", seed))
