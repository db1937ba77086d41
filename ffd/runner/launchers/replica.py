"""What a launcher knows about its replica, and the helpers that all launchers use."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any, NamedTuple, NoReturn

from ffd.portable.process_tree import all_pids, environment_of
from ffd.runner.launchers.options import HOST_VARIABLE

LOOPBACK = "127.0.0.1"
SPARED = {"FFD_SPARED": "1"}  # The local runtime sends no SIGTERM to processes that have this variable.
MAX_TEMPORARY_ROOT_CHARS = 20  # Ray adds up to 85 characters for a socket, whose path can have only 107.
MARK = "FFD_LAUNCHER_MARK"  # Its random value identifies the processes of one launcher's program.
CAN_FIND_PROCESSES = sys.platform == "linux"


class LauncherError(Exception):
    """A failure of the launcher itself, as opposed to one of the task's program."""


class Replica(NamedTuple):
    """A replica's place in its gang or gang role, and its share of the resources."""

    node: int  # 0 for the leader
    nodes_count: int
    leader_rank: int  # the leader's rank in the whole gang
    host: str  # the address at which the other replicas reach this one
    cpus_count: int = 0  # 0 if the task requests none
    gpus_count: int = 0

    @classmethod
    def from_env(cls, env: Mapping[str, str], cpus_count: int) -> Replica:
        node, host = int(env["NODE_RANK"]), env.get(HOST_VARIABLE, LOOPBACK)
        return cls(node, int(env["NNODES"]), int(env["FFD_RANK"]) - node, host, cpus_count, int(env["FFD_GPU_COUNT"]))


async def first_of(*coroutines: Coroutine[Any, Any, Any]) -> Any:
    """Return or raise the result of the coroutine that ends first, after cancelling the others.

    If several end together, the earliest argument wins.
    """
    tasks = [asyncio.ensure_future(each) for each in coroutines]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    return next(task for task in tasks if task in done).result()


async def forever() -> NoReturn:
    while True:
        await asyncio.Event().wait()


async def start_process(command: Sequence[str], **options: Any) -> asyncio.subprocess.Process:
    try:
        return await asyncio.create_subprocess_exec(*command, **options)
    except OSError as error:
        is_missing = isinstance(error, FileNotFoundError) and "/" not in command[0]
        problem = "was not found on the task's PATH" if is_missing else f"cannot be started: {error.strerror}"
        raise LauncherError(f"the command {command[0]} {problem}") from None


def marked_processes(mark: str) -> Iterator[tuple[int, set[str]]]:
    """Yield the PID and the variable names of each process whose `MARK` is `mark`."""
    for pid in all_pids():
        variables = environment_of(pid)
        if f"{MARK}={mark}" in variables:
            yield pid, {variable.partition("=")[0] for variable in variables}


@asynccontextmanager
async def own_session(command: Sequence[str], **options: Any) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a command outside the replica's process group, and kill its own group at the end."""
    process = await start_process(command, start_new_session=True, **options)
    try:
        yield process
    finally:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


@contextmanager
def socket_directory() -> Iterator[str]:
    """Provide a private temporary directory whose path is short enough for Unix sockets."""
    roots = (os.environ.get("TMPDIR", ""), "/tmp", os.environ.get("HOME", ""))
    usable = (root for root in roots if 0 < len(root) <= MAX_TEMPORARY_ROOT_CHARS and os.access(root, os.W_OK))
    directory = tempfile.mkdtemp(prefix="ffd", dir=next(usable, None))
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
