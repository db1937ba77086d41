"""Test environments for runtimes: real processes on this machine, and a virtual cluster."""

import asyncio
import os
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec

from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Node, Place
from ffd.core.reports import ReplicaExited
from ffd.plugins.ports import Found
from ffd.plugins.runtime.local import processes
from ffd.plugins.runtime.local.runtime import LocalRuntime
from ffd.plugins.runtime.local.supervisor import LOCK
from ffd.plugins.runtime.virtual.runtime import VirtualCluster, VirtualRuntime
from ffd.plugins.runtime.virtual.settings import VirtualSettings
from ffd.plugins.support.simulated_task import Behaviour
from ffd.testing.conformance.runtime import PATIENCE_S, Wish, attempt_of, opened

FOREVER_MS = 1e9
A = attempt_of("a")


def launch_of(attempt: AttemptId, replicas: int = 1, **overrides: object) -> Launch:
    """Build a launch request that places every replica on the node `here`."""
    return msgspec.structs.replace(Launch(attempt, "test.7", "team/test", (Place("here"),) * replicas), **overrides)


async def readable(fd: int) -> None:
    """Wait until a file descriptor is readable."""
    loop = asyncio.get_running_loop()
    future = loop.create_future()
    loop.add_reader(fd, lambda: future.done() or future.set_result(None))
    try:
        async with asyncio.timeout(PATIENCE_S):
            await future
    finally:
        loop.remove_reader(fd)


class LocalWorld:
    """A test environment whose replicas are shell scripts, controlled through named pipes in `directory`.

    `settings` are passed to `LocalRuntime`.
    """

    def __init__(self, directory: Path, **settings: object) -> None:
        self.directory = directory
        self.settings = settings

    @property
    def state_dir(self) -> Path:
        return self.directory / "state"

    async def open(self) -> LocalRuntime:
        return LocalRuntime(self.state_dir, **self.settings)

    def order(self, attempt: AttemptId, wish: Wish, replicas: int = 1) -> Launch:
        if wish.cannot_start:
            return launch_of(attempt, replicas, argv=("no-such-command",))
        lines = [f'prefix="{self._path_prefix(attempt)}.$FFD_RANK"', 'echo >> "$prefix.starts"']
        lines += [f"echo '{name}={value}' >> \"$FFD_OUTPUT\"" for name, value in wish.outputs]
        if wish.ignores_term:
            lines.append("trap '' TERM")
        if wish.waits:
            for rank in range(replicas):
                self.pipe(attempt, rank, "ready")
                self.pipe(attempt, rank, "end")
            lines += ['echo > "$prefix.ready"', 'read -r _ < "$prefix.end"']
        lines.append(f"exit {wish.exit_code}")
        return launch_of(attempt, replicas, script="\n".join(lines))

    def _path_prefix(self, attempt: AttemptId) -> Path:
        return self.directory / attempt.path().replace("/", "-")

    def pipe(self, attempt: AttemptId, rank: int, name: str) -> str:
        """Return the path of a replica's named pipe, and create the pipe if necessary.

        The replica writes to the `ready` pipe, then blocks until it can read a line from the `end` pipe.
        """
        path = f"{self._path_prefix(attempt)}.{rank}.{name}"
        if not os.path.exists(path):
            os.mkfifo(path)
        return path

    async def ready(self, attempt: AttemptId, rank: int) -> None:
        fd = os.open(self.pipe(attempt, rank, "ready"), os.O_RDONLY | os.O_NONBLOCK)
        try:
            await readable(fd)
        finally:
            os.close(fd)

    async def finish(self, found: Found) -> None:
        process = processes.pidfd_open(int(found.ref))
        pipe = os.open(self.pipe(found.attempt, found.rank, "end"), os.O_RDWR)
        try:
            os.write(pipe, b"\n")
            await readable(process)
        finally:
            os.close(pipe)
            os.close(process)

    def starts(self, attempt: AttemptId, rank: int) -> int:
        path = Path(f"{self._path_prefix(attempt)}.{rank}.starts")
        return len(path.read_text().splitlines()) if path.exists() else 0


class VirtualWorld:
    """A virtual cluster that runs in real time."""

    settings_table = VirtualSettings()

    def __init__(self, directory: Path) -> None:
        self.wishes: dict[tuple[AttemptId, str], Wish] = {}
        self.started: Counter[tuple[AttemptId, int]] = Counter()
        places_itself = self.settings_table.places_itself
        self.cluster = VirtualCluster((Node("here"), Node("there")), self._behave, places_itself=places_itself)
        self.cluster.on_start = self._on_start

    async def open(self) -> VirtualRuntime:
        return VirtualRuntime(self.cluster)

    def order(self, attempt: AttemptId, wish: Wish, replicas: int = 1) -> Launch:
        self.wishes[attempt, wish.role] = wish
        return launch_of(attempt, replicas, argv=("true",))

    def _behave(self, launch: Launch, rank: int) -> Behaviour:
        role = launch.for_rank(rank).role
        wish = self.wishes[launch.attempt, role.name if role else ""]
        return Behaviour(
            FOREVER_MS if wish.waits else 0,
            wish.exit_code,
            wish.outputs,
            ignores_term=wish.ignores_term,
            launch_fault="there is no such command" if wish.cannot_start else "",
        )

    def _on_start(self, launch: Launch, rank: int) -> None:
        self.started[launch.attempt, rank] += 1

    async def ready(self, attempt: AttemptId, rank: int) -> None:
        pass

    async def finish(self, found: Found) -> None:
        self.cluster.finish(found.attempt, found.rank)

    def starts(self, attempt: AttemptId, rank: int) -> int:
        return self.started[attempt, rank]

    def change_nodes(self) -> None:
        self.cluster.add_node(Node(f"more-{len(self.cluster.nodes)}"))


class PlacingWorld(VirtualWorld):
    """A virtual cluster that chooses the nodes for its replicas."""

    settings_table = VirtualSettings(places_itself=True)


def in_loop(test: Callable[[LocalWorld], Awaitable[None]]) -> Callable[[Path], None]:
    """Wrap an async test so that it runs in an event loop with a new `LocalWorld`."""

    def plain(tmp_path: Path) -> None:
        asyncio.run(test(LocalWorld(tmp_path)))

    plain.__name__, plain.__doc__ = test.__name__, test.__doc__
    return plain


async def run(world: LocalWorld, launch: Launch) -> ReplicaExited:
    """Launch one replica and wait for its exit."""
    async with opened(world) as watched:
        await watched.launch(launch)
        return (await watched.exits(launch.attempt))[0]


def log_of(world: LocalWorld, attempt: AttemptId = A, rank: int = 0) -> bytes:
    return (world.state_dir / "runs" / f"{attempt.replica_path(rank)}.log").read_bytes()


def live_entries(world: LocalWorld) -> list[str]:
    return os.listdir(world.state_dir / "runs" / "live")


def supervisor_pid(world: LocalWorld) -> int:
    return int((world.state_dir / "runs" / LOCK).read_text())
