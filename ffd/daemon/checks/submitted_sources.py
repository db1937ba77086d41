"""Let tasks without a code snapshot run the code and settings as they were submitted, although the user edits them.

At submission, `read` stores the files, and `accept` adds them to the run's *entry*, which lists each set of files that
the run has had. The entry is a record in the command's commit. Before a launch, `prepare` finds the edits.
`submitted_files` makes all three calls.

`ffd.host.submitted` has the mechanism. A retry and a restart store the files again.

| An edited file                                     | The task                                      |
|----------------------------------------------------|-----------------------------------------------|
| Python code or settings                            | Gets the submitted text from the hook         |
| Another script that the command names              | Runs a hidden copy (`script_copies`)          |
| A script that such a script names, or a Makefile   | Fails with the cause `input`                  |

The *hook* is code that each Python process of the task loads. A `Submission` is one set of files, whose texts are in
*packs*. A `TaskView` decides for one task whether a changed file is an edit to hide, or an output of another task.
"""

import asyncio
import os
import threading
from bisect import bisect_right
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import islice
from typing import NamedTuple
from weakref import WeakValueDictionary

import anyio.to_thread
import msgspec
from msgspec.structs import replace

from ffd.core.effects import Launch, Submitted, SubmittedFile
from ffd.core.model import AttemptId, Doubt, Workflow
from ffd.core.packed_env import artifact_locations
from ffd.core.spec import Spec
from ffd.core.state.apply import State
from ffd.core.text import some
from ffd.core.workflow.doubts import new_doubt
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.daemon.checks.named_files import SCANNED_TASKS_COUNT, is_data
from ffd.daemon.checks.python_commands import runs_only_python
from ffd.daemon.checks.reader import FileReader
from ffd.daemon.checks.script_copies import EditedLaunch, is_shell_script, written_sources
from ffd.daemon.dependencies import Dependencies
from ffd.errors import Unavailable
from ffd.host.file_changes.stalls import visit
from ffd.host.submitted.selection import SOURCE_SUFFIXES, Selection, is_storable
from ffd.host.submitted.store import Entry, Files, SourceStore, Submission, delete_copies, statuses_of
from ffd.host.submitted.texts import FOREVER_NS, StoredSet, TaskView, key_of, mark_written
from ffd.plugins.interfaces import optional
from ffd.plugins.interfaces.records import Changes, Records
from ffd.portable.checkpoint_dir import is_inside
from ffd.portable.command_words import CODE_SUFFIXES, join_path

ENTRIES = "submitted/"  # the prefix of the records that hold the runs' entries
ROOTS_COUNT = 8  # the submit directory, and working directories
OUTPUTS_COUNT = 50
REMEMBERED_COUNT = 8  # searches
# Launches share a comparison with the disk for this multiple of its duration. The hook notices later edits.
SHARED_FACTOR = 20
MIN_SHARED_MS = 100.0
MS_NS = 1_000_000

# Runs blocking work, and returns its result or None, and the paths that did not answer.
SharedRead = Callable[[Callable[[], Launch]], Awaitable[tuple[Launch | None, list[str]]]]


class _Found(NamedTuple):
    started_ms: float  # by the monotonic clock
    started_at_ns: int
    root: str
    files: Files


class _Run:
    """An unfinished run's entry, and what its launches share."""

    def __init__(self, entry: Entry, store: SourceStore) -> None:
        self.compared_tasks: set[str] = set()  # those that `mixed_versions_doubt` has examined
        self.entry = entry
        self.stored = StoredSet(store.path, entry.submissions[-1].packs)
        self.differing: list[str] = []
        self.compared_until_ms = 0.0  # by the monotonic clock
        self.written: dict[AttemptId, list[str]] = {}  # the source files that each attempt's command writes
        self.declared: tuple[Spec, tuple[str, ...]] | None = None  # a definition, and its output paths


class SubmittedSources:
    """The stored files of all runs. Use it only if tasks share the daemon's files."""

    def __init__(self, deps: Dependencies, state: State, reader: FileReader, records: Records) -> None:
        self._deps = deps
        self._records = records
        self._state = state
        self._reader = reader
        self._runs: dict[int, _Run] = {}
        self._found: dict[str, _Found] = {}  # by directory, its last search
        self._searching: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._other_stores: dict[str, SourceStore] = {}  # of earlier runtimes
        self._entries: dict[int, Entry] | None = None  # of all runs, from the first deletion on
        self._loading = asyncio.Lock()

    @cached_property
    def _local_runs_dir(self) -> str:
        assert self._deps.variables_dir is not None
        return os.path.abspath(self._deps.variables_dir.with_name("runs"))

    @cached_property
    def _store(self) -> SourceStore:
        deps = self._deps
        if not optional.supports(deps.runtime_type, optional.DeclaresWorkDirectory):
            return SourceStore(self._local_runs_dir, self._local_runs_dir)
        assert self._state.store_identity is not None
        settings = deps.settings.of_plugin(deps.settings.daemon.runtime)
        return SourceStore(deps.runtime_type.runs_dir_of(settings, self._state.store_identity[0]), self._local_runs_dir)

    def _now_ns(self) -> int:
        return self._deps.clock.wall_ms() * MS_NS

    async def recover(self) -> dict[int, Entry]:
        """Load and return the entries of the unfinished runs."""
        rows = {workflow: live.row for workflow, live in self._state.workflows.items() if live.row.base_dir}
        recorded = {workflow: entry async for workflow, entry in self._scan(min(rows))} if rows else {}
        for workflow, row in rows.items():
            if entry := self._completed(row, recorded.get(workflow)):
                self._runs[workflow] = _Run(entry, self._store)
        return {workflow: run.entry for workflow, run in self._runs.items()}

    async def _scan(self, first: int) -> AsyncIterator[tuple[int, Entry]]:
        after = _record_key(first - 1)
        while page := await self._records.scan(ENTRIES, after=after):
            after = page[-1][0]
            for key, value in page:
                yield int(key.removeprefix(ENTRIES)), msgspec.json.decode(value, type=Entry)

    async def entry_of(self, row: Workflow) -> Entry | None:
        """Return the entry of a run, which may have ended."""
        if self._deps.variables_dir is None:
            return None
        if run := self._runs.get(row.id):
            return run.entry
        value = await self._records.get(_record_key(row.id))
        return self._completed(row, msgspec.json.decode(value, type=Entry) if value else None)

    def _completed(self, row: Workflow, recorded: Entry | None) -> Entry | None:
        """Return a run's entry. Its file has what the launches have added, and all of an entry of 0.12.0."""
        saved = self._store.load(row.id)
        if saved is None or saved.accepted_at_ms != row.accepted_at_ms:
            return recorded
        return replace(saved, submissions=recorded.submissions, named_files=recorded.named_files) if recorded else saved

    # ------------------------------------------------------------------------------------------------------ submission

    async def read(
        self, spec: Spec, base_dir: str, named: Iterable[SubmittedFile], received_ms: float
    ) -> tuple[Submission | None, list[str]]:
        """Store the files of the project at `base_dir` and the `named` ones. Also return the paths that did not answer.

        Raise Unavailable if that fails, or if code or settings did not answer, because the run could then take an edit.
        Requests share a search that began after they were received, as those of a batch do.
        """
        scripts = [file.path for file in named if not is_data(file)]
        work = partial(self._add, _roots(spec, base_dir), scripts, received_ms)
        try:
            async with self._searching.setdefault(base_dir, asyncio.Lock()):
                submission, unread = await self._reader.read(work)
        except OSError as error:
            raise _storage_error(error) from None
        if submission is None or any(path.endswith(SOURCE_SUFFIXES) for path in unread):
            raise Unavailable(
                f"cannot store the submitted files, because {some(unread or [base_dir])} did not answer in time",
                hint="check that file system, and try again",
            )
        return submission if submission.packs else None, unread

    def _add(self, roots: list[str], scripts: list[str], received_ms: float) -> Submission:
        base_dir = os.path.realpath(visit(roots[0]))
        project = self._search(base_dir, received_ms)
        files = dict(project.files)
        read_at_ns = project.started_at_ns
        for directory in map(os.path.realpath, map(visit, roots[1:])):
            if not any(key.startswith(f"{directory}/") for key in files) and is_storable(directory, base_dir):
                found = self._search(directory, received_ms)
                files |= found.files
                read_at_ns = min(read_at_ns, found.started_at_ns)
        keys = [key for key in map(key_of, map(visit, scripts)) if key not in files]
        files |= statuses_of(key for key in keys if is_storable(os.path.realpath(key), base_dir))
        return self._store.add(project.root, files, read_at_ns) if files else Submission(read_at_ns)

    def _search(self, directory: str, received_ms: float) -> _Found:
        found = self._found.get(directory)
        if found is None or found.started_ms <= received_ms:
            started_ms = self._deps.clock.monotonic_ms()
            started_at_ns = self._now_ns()
            selection = Selection(directory, own=os.path.realpath(f"{self._store.path}/../.."))
            found = _Found(started_ms, started_at_ns, selection.root, statuses_of(selection.files))
            if len(self._found) >= REMEMBERED_COUNT:
                self._found.clear()
            self._found[directory] = found
        return found

    def accept(
        self, row: Workflow, earlier: Entry | None, submission: Submission | None, is_midway: bool, named_files: bytes
    ) -> Changes:
        """Make `submission` the files of a run from now on, and return the record to commit with the command.

        `earlier` is the run's entry before a retry or a restart. `is_midway` means that the run has not ended, and that
        its tasks continue with these files.
        """
        entry = self._runs[row.id].entry if row.id in self._runs else earlier
        if entry is None and submission is None and not named_files:
            return {}
        entry = entry or Entry(row.accepted_at_ms)
        submission = submission or Submission(self._now_ns())
        submission.since_ms = self._deps.clock.wall_ms()
        entry.submissions.append(submission)
        submission.is_midway = is_midway
        if not is_midway:
            entry.first_launch_at_ns = 0
        entry.named_files = named_files or entry.named_files
        self._runs[row.id] = _Run(entry, self._store)
        if self._entries is not None:
            self._entries[row.id] = entry
        self._store.unaccepted.discard(submission)
        return {_record_key(row.id): msgspec.json.encode(entry)}

    def _save(self, workflow: int, entry: Entry) -> None:
        """Write what a launch has added to a run's entry. If that fails, this daemon still has it in memory."""
        try:
            self._store.save(workflow, entry)
        except OSError as error:
            self._deps.log.error("cannot save the list of a run's submitted files", run=workflow, reason=str(error))

    # --------------------------------------------------------------------------------------------------------- queries

    def for_task(self, live: LiveWorkflow, task: str) -> TaskView | None:
        """Return the source files as a task would get them now, or None if the run has none stored."""
        run = self._runs.get(live.row.id)
        if run is None or not run.stored.packs:
            return None
        stored_at_ns = run.entry.submissions[-1].read_at_ns
        return TaskView(
            run.stored, stored_at_ns, CODE_SUFFIXES, _outputs(run, live), _upstream_periods(run, live, task)
        )

    def is_unreadable(self, unread: Sequence[str]) -> bool:
        """Return whether the stored text itself is among the paths that `prepare` could not read."""
        return bool(unread) and self._store.path in unread

    def for_result(self, entry: Entry | None, at_ms: int) -> TaskView | None:
        """Return the files with which a run's tasks started at a time, or None if they are unknown."""
        earlier = [each for each in entry.submissions if each.since_ms <= at_ms] if entry else []
        if not earlier or not earlier[-1].packs:
            return None
        return TaskView(StoredSet(self._store.path, earlier[-1].packs), earlier[-1].read_at_ns, CODE_SUFFIXES)

    # ---------------------------------------------------------------------------------------------------------- launch

    async def prepare(
        self, launch: Launch, named: Sequence[SubmittedFile], are_named_unchanged: bool, read: SharedRead
    ) -> tuple[Launch, list[str]]:
        """Return a launch that uses the submitted text, and the paths that did not answer.

        `named` has the files that its command leads to.
        """
        attempt = launch.attempt
        live = self._state.workflows.get(attempt.workflow)
        view = self.for_task(live, attempt.task) if live and attempt.task in live.tasks else None
        if live is None or view is None or (launch.staging and launch.staging.shell):  # A shell is for editing.
            return launch, []
        run = self._runs[attempt.workflow]
        if not run.entry.first_launch_at_ns and len(live.tasks) > 1:
            run.entry.first_launch_at_ns = self._now_ns()
            self._save(attempt.workflow, run.entry)
        submitted = Submitted(
            store=self._store.path,
            packs=tuple(run.stored.packs),
            stored_at_ns=view.stored_at_ns,
            outputs=view.outputs,
            unobserved=view.unobserved,
            runs_only_python=runs_only_python(launch, {}),
            earlier_attempt_at_ns=_earlier_attempt_at_ns(live, attempt),
        )
        launch = replace(launch, submitted=submitted)
        # Skip the comparison if a recent one found no edit, and the command has no shell script and writes no source.
        is_quiet = are_named_unchanged and not run.differing and self._deps.clock.monotonic_ms() < run.compared_until_ms
        if is_quiet and not written_sources(launch, named, lambda path: None) and not any(map(is_shell_script, named)):
            return launch, []
        copies_count = len(run.entry.copies)
        try:
            prepared, unread = await read(partial(self._compare, run, view, launch, named))
        except OSError as error:
            self._deps.log.error("cannot read a run's submitted files", run=launch.handle, reason=str(error))
            return launch, [self._store.path]
        if len(run.entry.copies) > copies_count:
            self._save(attempt.workflow, run.entry)
        return prepared or launch, unread

    def _compare(self, run: _Run, view: TaskView, launch: Launch, named: Sequence[SubmittedFile]) -> Launch:
        written = [key_of(visit(path)) for path in written_sources(launch, named, run.stored.text)]
        run.written[launch.attempt] = written
        if launch.report_only:
            return launch
        _mark_all(visit(self._store.path), written)
        started_ms = self._deps.clock.monotonic_ms()
        if started_ms >= run.compared_until_ms:
            run.differing = self._store.differing(run.stored)
            ended_ms = self._deps.clock.monotonic_ms()
            run.compared_until_ms = ended_ms + max(SHARED_FACTOR * (ended_ms - started_ms), MIN_SHARED_MS)
        return EditedLaunch(launch, view, named, run.differing, run.entry.copies).launch

    async def mixed_versions_doubt(self, attempt: AttemptId, named: Sequence[SubmittedFile]) -> Doubt | None:
        """Return a doubt if a restart or a retry gave a running fan-out other code than its other items got."""
        live = self._state.workflows.get(attempt.workflow)
        run = self._runs.get(attempt.workflow)
        if live is None or run is None or attempt.task in run.compared_tasks:
            return None
        if not run.entry.submissions[-1].is_midway or not run.stored.packs:
            return None
        run.compared_tasks.add(attempt.task)
        task = live.tasks[attempt.task]
        if task.row.work_queue:
            return None
        used = _packs_at(run.entry.submissions, _start_times(task, attempt.item)) - {tuple(run.stored.packs), ()}
        if not used:
            return None
        earlier = [StoredSet(self._store.path, packs) for packs in used]

        def differs(file: SubmittedFile) -> bool:
            return any(each.text(visit(file.path)) != run.stored.text(file.path) for each in earlier)

        names, _ = await self._reader.read(lambda: [file.name for file in named if differs(file)])
        text = f"some of its items ran an earlier version of {some(names or ())}; to run them again, retry the task"
        return new_doubt("kept_result", text) if names else None

    def note_exit(self, attempt: AttemptId) -> None:
        """Mark the attempt's written source files as outputs once more, for the runs submitted while it ran."""
        run = self._runs.get(attempt.workflow)
        if run and (written := run.written.pop(attempt, None)):
            threading.Thread(target=_mark_all, args=(self._store.path, written), daemon=True).start()

    # -------------------------------------------------------------------------------------------------------- deletion

    def forget(self, workflow: int) -> None:
        """Unload a run that has ended, unless a retry has already reopened it, and delete its copies of scripts."""
        if workflow not in self._state.workflows and (run := self._runs.pop(workflow, None)) and run.entry.copies:
            threading.Thread(target=delete_copies, args=(replace(run.entry),), daemon=True).start()
            run.entry.copies = []

    async def delete(self, workflows: Sequence[int], runs_dir: str) -> Changes:
        """Delete the files of runs that are gone, and return the deletions of their records.

        `runs_dir` is that of their runtime, or "" for the local one.
        """
        if self._deps.variables_dir is None:
            return {}
        runs_dir = runs_dir or self._local_runs_dir
        store = self._store
        if runs_dir != os.path.dirname(store.path):
            store = self._other_stores.setdefault(runs_dir, SourceStore(runs_dir, self._local_runs_dir))
        try:
            entries = await self._all_entries()
            for workflow in workflows:
                entries.pop(workflow, None)
            await anyio.to_thread.run_sync(store.delete_unused, workflows, entries, abandon_on_cancel=True)
        except OSError as error:
            self._deps.log.error("cannot delete submitted files", path=store.path, reason=str(error))
        return dict.fromkeys(map(_record_key, workflows))

    async def _all_entries(self) -> dict[int, Entry]:
        async with self._loading:
            if self._entries is None:
                # From now on, `accept` adds to it. Some of these entries may not be committed yet.
                entries = self._entries = {workflow: run.entry for workflow, run in self._runs.items()}
                try:
                    stored = await anyio.to_thread.run_sync(self._store.load_all)
                    stored |= {workflow: entry async for workflow, entry in self._scan(first=1)}
                except BaseException:
                    self._entries = None
                    raise
                entries |= stored | entries
            return self._entries


def _record_key(workflow: int) -> str:
    return f"{ENTRIES}{workflow:019d}"


def _mark_all(store: str, keys: Iterable[str]) -> None:
    with suppress(OSError):  # The disk is full.
        for key in keys:
            mark_written(store, key)


def _storage_error(error: OSError) -> Unavailable:
    return Unavailable(f"cannot store the submitted code and settings: {error}", code="storage_full")


def _roots(spec: Spec, base_dir: str) -> list[str]:
    """Return `base_dir`, and the working directories, which its search may not reach."""
    tasks = islice((*spec.tasks, *spec.finally_tasks), SCANNED_TASKS_COUNT)
    workdirs = [join_path(base_dir, task.workdir) for task in tasks if task.workdir and isinstance(task.workdir, str)]
    return list(dict.fromkeys((base_dir, *(path for path in workdirs if "\0" not in path))))[:ROOTS_COUNT]


def _outputs(run: _Run, live: LiveWorkflow) -> tuple[str, ...]:
    """Return the literal paths of a run's artifacts and checkpoints, except those that contain a working directory."""
    spec = live.dag.spec
    if run.declared is None or run.declared[0] is not spec:
        paths = []
        for task in islice(live.dag.tasks.values(), SCANNED_TASKS_COUNT):
            if isinstance(task.workdir, str):
                workdir = join_path(live.row.base_dir, task.workdir)
                declared = (*artifact_locations(task.env).values(), task.checkpoint.path if task.checkpoint else "")
                joined = [join_path(workdir, path) for path in declared if isinstance(path, str) and "\0" not in path]
                paths += [path for path in joined if not is_inside(workdir, path)]
        run.declared = (spec, tuple(dict.fromkeys(paths))[:OUTPUTS_COUNT])
    return run.declared[1]


def _upstream_periods(run: _Run, live: LiveWorkflow, name: str) -> list[tuple[int, int]]:
    """Return the time in which the tasks and runs that a task waited for may have written files."""
    task = live.tasks[name]
    vertex = task.vertex
    until_ns = (task.row.opened_at_ms + 1) * MS_NS
    if vertex.producer or not task.row.opened_at_ms:
        until_ns = FOREVER_NS
    if live.row.after_runs:
        return [(0, until_ns)]
    if run.entry.first_launch_at_ns and (vertex.spec.needs or vertex.producer or vertex.is_final):
        return [(run.entry.first_launch_at_ns, until_ns)]
    return []


def _start_times(task: LiveTask, launched_item: int) -> Iterator[int]:
    """Yield when each of the other items started, if it has succeeded or runs on."""
    for index, item in enumerate(task.items):
        if item.state == "succeeded":
            yield (item.since_at_ms or task.row.opened_at_ms) - item.ran_ms
        elif index != launched_item and item.live is not None and item.live.stop_cause is None:
            yield item.live.admitted_at_ms


def _packs_at(submissions: list[Submission], times_ms: Iterable[int]) -> set[tuple[str, ...]]:
    """Return the stored files that were current at these times.

    A time before the run was last reopened counts as that moment, because the retry itself has checked what it keeps.
    """
    first = max((index for index, each in enumerate(submissions) if not each.is_midway), default=0)
    since_ms = [each.since_ms for each in submissions]
    indexes = {max(bisect_right(since_ms, at_ms) - 1, first) for at_ms in times_ms}
    return {tuple(submissions[index].packs) for index in indexes}


def _earlier_attempt_at_ns(live: LiveWorkflow, attempt: AttemptId) -> int:
    """Return a time before the item's earlier attempts in this round began, or 0 if it had none."""
    if attempt.attempt <= live.tasks[attempt.task].row.attempts_before + 1:
        return 0
    return max(live.row.first_attempt_at_ms or 0, live.tasks[attempt.task].row.opened_at_ms) * MS_NS
