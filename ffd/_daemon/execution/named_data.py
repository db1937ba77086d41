"""Record the data that a command names when its attempt ends (see `_host.file_changes.named_paths`).

A cached task's versions go to the core with its exit, to be stored with its result. Those of a work queue go to the
record of the run's files. No other task is searched.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

import anyio
import anyio.to_thread
from msgspec.structs import replace

from ffd._daemon.execution.read_checks import open_snapshot
from ffd._daemon.execution.submitted_files import SubmittedFiles
from ffd._host.file_changes.named_paths import WORDS_COUNT, Command, Found, Search
from ffd._host.file_changes.sources import Disk
from ffd._host.file_changes.versions import encode_version
from ffd._host.read_recorder import CLOCK_TICK_NS
from ffd._portable.checkpoint_dir import is_inside
from ffd._portable.command_words import join_path
from ffd.core._cache.cache_key import render_task_or_role
from ffd.core._cache.reads import WRITERS_COUNT, declared_outputs, run_outputs
from ffd.core._document.script import command_of
from ffd.core._expr import ExprError
from ffd.core._packed_env import artifact_locations, has_inputs, program_variables
from ffd.core._roles import role_tasks
from ffd.core._state.apply import State
from ffd.core._text import some
from ffd.core._workflow.input_artifacts import input_artifacts
from ffd.core._workflow.live import LiveTask, LiveWorkflow
from ffd.core.model import AttemptId
from ffd.core.reports import AnyReport, ReplicaExited
from ffd.core.spec import Task
from ffd.errors import FfdError

TIMEOUT_S = 20.0  # for each attempt
THREADS_COUNT = 4
_ADVICE = "run with --no-cache after such an edit"


class _Project(NamedTuple):
    """Where a task's relative paths are: in a directory, in a snapshot, or nowhere that needs a search."""

    name: str
    directory: str
    code: str


class NamedData:
    """The searches of one leader term. `read_blob(project, digest)` returns a code snapshot."""

    def __init__(
        self, state: State, records: SubmittedFiles, read_blob: Callable[[str, str], Awaitable[bytes]]
    ) -> None:
        self._state = state
        self._records = records
        self._read_blob = read_blob
        self._threads = anyio.CapacityLimiter(THREADS_COUNT)

    def concerns(self, report: AnyReport) -> bool:
        """Return whether a report is the exit of a worker with done values, or may complete a cached result."""
        if not isinstance(report, ReplicaExited) or (current := self._state.current(report.attempt)) is None:
            return False
        _, task, item, attempt = current
        if task.row.work_queue is not None:
            return item.worker is not None and item.worker.done_count > 0
        spec = task.vertex.spec
        if spec.cache is None or spec.resolves_python:
            return False
        return report.exit_code == 0 or 0 in attempt.exited.values()  # A gang's last exit may be a stopped service.

    async def record(self, reports: list[AnyReport]) -> list[AnyReport]:
        """Return the reports with their `named_reads`. A path that several attempts name is examined once."""
        searches: dict[_Project, Search] = {}
        found: dict[AttemptId, list[Found]] = {}
        is_hung = False
        exits = [each for each in reports if isinstance(each, ReplicaExited) and self.concerns(each)]
        for attempt in dict.fromkeys(each.attempt for each in exits):
            found[attempt] = [Found({}, [], ["the files that the command names"], runs_python=False)]
            if not is_hung:
                with anyio.move_on_after(TIMEOUT_S) as scope, suppress(ExprError, FfdError, OSError):
                    found[attempt] = await self._search(attempt, searches)
                is_hung = scope.cancelled_caught
        return [
            self._with_versions(each, found[each.attempt])
            if type(each) is ReplicaExited and each.attempt in found
            else each
            for each in reports
        ]

    async def _search(self, attempt: AttemptId, searches: dict[_Project, Search]) -> list[Found]:
        if (current := self._state.current(attempt)) is None:
            return []
        live, task, _, running = current
        spec = task.vertex.spec
        started_at_ms = running.admitted_at_ms
        if spec.kind == "sbatch":  # The job waited in Slurm's queue.
            started_at_ms = running.running_at_ms or started_at_ms
        commands = [_command(live, task, role, attempt.item, started_at_ms) for role in role_tasks(spec)]

        row = live.row
        is_snapshot_unkeyed = task.row.work_queue is None and spec.cache is not None and spec.cache._replaces_snapshot
        directory = "" if row.code or has_inputs(spec.env) else row.base_dir
        project = _Project(row.project, directory, row.code if is_snapshot_unkeyed else "")
        if project not in searches and project.code:
            content = await self._read_blob(project.name, project.code)
            searches[project] = Search(await anyio.to_thread.run_sync(open_snapshot, content))
        elif project not in searches:
            searches[project] = Search(Disk(directory) if directory else None)
        return await anyio.to_thread.run_sync(
            lambda: list(map(searches[project].record, commands)), abandon_on_cancel=True, limiter=self._threads
        )

    def _with_versions(self, report: ReplicaExited, found: list[Found]) -> ReplicaExited:
        if (current := self._state.current(report.attempt)) is None:
            return report
        live, task, _, _ = current
        versions = {name: version for each in found for name, version in each.versions.items()}
        if task.row.work_queue is not None:
            self._records.note_queue_data(live, task, versions, [name for each in found for name in each.written])
            return report

        warnings = dict(report.artifact_warnings)
        if names := [name for each in found for name in each.incomplete]:
            warnings["unrecorded paths"] = (
                f"ffd could not record all of {some(names)}, so a cache hit can miss an edit there; {_ADVICE}"
            )
        runs_python = task.vertex.spec.function or (found and found[0].runs_python)
        if report.reads is None and report.rank == 0 and runs_python:
            warnings["unrecorded reads"] = (
                "the recording of Python's reads did not start, so a cache hit can miss an edit of a file that the "
                f"command does not name; {_ADVICE}, or see `ffd docs cache-keys#recorded-files`"
            )
        named_reads = {name: encode_version(version) for name, version in versions.items()}
        return replace(report, named_reads=named_reads, artifact_warnings=warnings)


def _command(live: LiveWorkflow, task: LiveTask, role: Task, item: int, started_at_ms: int) -> Command:
    """Describe what an item of `task` ran. `role` is the task's definition, or that of one of its gang roles."""
    argv, with_, env, files, workdir, checkpoint = render_task_or_role(live, role, True, item, {})
    others = [each for each in islice(live.tasks.values(), WRITERS_COUNT) if each is not task]
    started = [each for each in others if each.row.opened_at_ms]

    declared = (*artifact_locations(env).values(), *files, checkpoint)
    outputs = [join_path(workdir, path) for path in declared if path and isinstance(path, str)]
    outputs += [path for each in (task, *others) for path in declared_outputs(each.vertex.spec)]
    outputs = [path for path in outputs if path != "." and not is_inside(workdir, path)]
    cache = task.vertex.spec.cache if task.row.work_queue is None else None
    keyed = [artifact.path for artifact in input_artifacts(live, task, [argv, with_, env])]
    return Command(
        script=" ".join(argv) if argv and not role.function else command_of(role),
        values=(*argv, *islice(_strings(with_), WORDS_COUNT)),
        env=program_variables(env),
        workdir=workdir,
        started_ns=started_at_ms * 1_000_000 - CLOCK_TICK_NS,
        excluded=(*outputs, *keyed, *(cache.files if cache else ())),
        outputs=(*outputs, *run_outputs(live.dag)),
        ignores_code=cache is not None and bool(cache.key or cache.version),
        run_started_ns=live.row.started_at_ms * 1_000_000 - CLOCK_TICK_NS if started else 0,
        other_commands="\n".join(command_of(each.vertex.spec) for each in started),
    )


def _strings(value: object) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict | list | tuple):
        for child in islice(value.values() if isinstance(value, dict) else value, WORDS_COUNT):
            yield from _strings(child)
