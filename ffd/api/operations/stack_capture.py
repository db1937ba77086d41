"""Collect the Python stacks of an attempt's replicas and group equal ones, for `ffd stack` and the idle timeout.

The runtime's `exec` starts Python in each replica, and `ffd.plugins.runtime.stack_probe` arrives on its stdin. The
probe therefore always has the daemon's version. Its output comes from inside the task, so it is validated like any
other input.
"""

import sys
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path
from typing import get_args

import anyio
import msgspec
from msgspec.structs import replace

from ffd.core.model import AttemptId
from ffd.errors import FfdError, Refusal
from ffd.plugins.replica_access import Command, SupportsExec
from ffd.plugins.support import py_spy
from ffd.protocol.stack_shapes import StackGroup, StackKind, StackMember

REPLICAS_COUNT = 64  # replicas that are inspected concurrently
PROBE_SHARE = 0.5  # the part of the time limit that a probe may spend on waiting for threads
OUTPUT_BYTES = 4 << 20  # of one probe
NOT_FOUND = 127
NO_PROCESS = "no process is running"
PROBE_MODULES = (
    "ffd.portable.masker",
    "ffd.plugins.support.py_spy",
    "ffd.plugins.runtime.stack_probe",
)
LOADER = """import sys
if sys.version_info < (3, 8):
    sys.exit(%d)
for name, source in %a:
    module = sys.modules[name] = type(sys)(name)
    exec(source, vars(module))
module.main(%r, %r, %a)
"""


async def capture(
    runtime: SupportsExec,
    attempt: AttemptId,
    replicas: Sequence[int],
    timeout_s: float,
    limiter: anyio.CapacityLimiter | None = None,
    roles: Sequence[str] = (),
) -> list[StackGroup]:
    """Return the grouped stacks of some replicas. A replica that fails or is too slow gets a group with a `problem`.

    `roles` has the gang role of each rank, if the task has any.

    Raises `Refusal` if the runtime refuses every replica, for example because the operator has not allowed `exec`.
    """
    slots = limiter or anyio.CapacityLimiter(REPLICAS_COUNT)
    groups = StackGroups(roles)
    pending, refusals = set(replicas), []

    async def inspect(replica: int) -> None:
        try:
            async with slots:
                groups.add(replica, await _probe(runtime, attempt, replica, timeout_s * PROBE_SHARE))
        except FfdError as error:
            groups.add_problem(replica, error.message)
            if isinstance(error, Refusal):
                refusals.append(error)
        pending.remove(replica)

    with anyio.move_on_after(timeout_s):
        async with anyio.create_task_group() as tasks:
            for replica in replicas:
                tasks.start_soon(inspect, replica)
    if len(refusals) == len(replicas):
        raise refusals[0]
    for replica in pending:
        groups.add_problem(replica, f"the replica did not answer within {timeout_s:g}s")
    return groups.sorted()


async def _probe(runtime: SupportsExec, attempt: AttemptId, replica: int, budget_s: float) -> list[StackGroup]:
    """Run the probe in a replica, with the first Python interpreter that exists there."""
    is_container = bool(getattr(runtime, "runs_images", False))
    py_spy = "" if is_container else _installed_py_spy()
    program = (LOADER % (NOT_FOUND, _probe_sources(), budget_s, is_container, py_spy)).encode()
    for python in ("python3", "python") if is_container else (sys.executable,):
        data = bytearray()
        async with runtime.exec(
            attempt, replica, Command((python, "-I", "-S", "-"), on_host=not is_container)
        ) as process:
            await process.write(program)
            await process.close_input()
            while (output := await process.read()).exit_code is None:
                data += output.stdout  # stderr is ignored, because nothing has masked the secrets in it
                if len(data) > OUTPUT_BYTES:
                    return [_problem(replica, f"the stacks exceed the limit of {OUTPUT_BYTES >> 20} MiB per replica")]
        if output.exit_code == NOT_FOUND:
            continue
        try:
            groups = msgspec.json.decode(data + output.stdout, type=list[StackGroup])
        except ValueError, msgspec.DecodeError, RecursionError:
            return [_problem(replica, f"the program that reads the stacks failed with exit code {output.exit_code}")]
        return [group for group in groups if group.members] or [_problem(replica, NO_PROCESS)]
    return [_problem(replica, "there is no Python 3.8 or newer on the image's PATH")]


@cache
def _installed_py_spy() -> str:
    return py_spy.installed_path()


@cache
def _probe_sources() -> list[tuple[str, str]]:
    root = Path(__file__).parents[3]
    return [(name, (root / f"{name.replace('.', '/')}.py").read_text("utf-8")) for name in PROBE_MODULES]


def _problem(replica: int, text: str) -> StackGroup:
    return StackGroup(kind="main", problem=text, members=(StackMember(replica=replica, rank=-1),))


class StackGroups:
    """The groups of all replicas so far. Stacks are equal if all their files, lines and functions are.

    Replicas with different entries in `roles` never share a group.
    """

    def __init__(self, roles: Sequence[str] = ()) -> None:
        self._roles = roles
        self._groups: dict[object, tuple[StackGroup, list[StackMember]]] = {}

    def add(self, replica: int, groups: Iterable[StackGroup]) -> None:
        role = self._roles[replica] if self._roles else ""
        for group in groups:
            key = group.kind, group.problem, tuple((frame.file, frame.line, frame.function) for frame in group.frames)
            _, members = self._groups.setdefault((role, key), (group, []))
            members += [replace(member, replica=replica) for member in group.members]

    def add_problem(self, replica: int, text: str) -> None:
        self.add(replica, [_problem(replica, text)])

    def sorted(self) -> list[StackGroup]:
        """Return the groups in the order of `StackReport.groups`."""
        groups = [
            replace(group, members=tuple(sorted(members, key=msgspec.structs.astuple)))
            for group, members in self._groups.values()
        ]
        kinds = get_args(StackKind)
        return sorted(
            groups, key=lambda g: (kinds.index(g.kind), len(g.members), msgspec.structs.astuple(g.members[0]))
        )
