"""Show later tasks the checkpoints of a fan-out whose items got separate directories instead of its `checkpoint.path`.

With `checkpoint: {path: $FFD_RUN_DIR/out}` (see `compiler.checkpoints.per_item`), a later task's script may read
that path. So the files of each successful item are linked into it. A name that another item has taken is skipped.

    fit.0.checkpoint/models/a.pt   ◄─   $FFD_RUN_DIR/out/models/a.pt
    fit.1.checkpoint/models/b.pt   ◄─   $FFD_RUN_DIR/out/models/b.pt
"""

import os
from contextlib import suppress
from functools import partial

import anyio

from ffd.core.reports import AnyReport, DoubtFound, ReplicaExited
from ffd.core.state.apply import State
from ffd.core.workflow.doubts import new_doubt
from ffd.daemon.checks.reader import TIMEOUT_S, FileReader
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.write_path.records import read_record
from ffd.errors import Unavailable
from ffd.plugins.support.runtime_history import period_of, read_periods
from ffd.portable.contexts import default_state_dir
from ffd.views.checkpoint_locations import managed_path, path_in_run_dir

FILES_COUNT = 10_000  # for each item


class CheckpointLinks:
    """The linker of a daemon whose tasks see its files."""

    def __init__(self, deps: Dependencies, state: State, reader: FileReader) -> None:
        self._reader = reader
        self._deps = deps
        self._state = state

    def concerns(self, report: ReplicaExited) -> bool:
        if report.exit_code != 0 or (current := self._state.current(report.attempt)) is None:
            return False
        live, task, _, _ = current
        checkpoint = task.vertex.spec.checkpoint
        return checkpoint is not None and checkpoint.is_per_item and len(live.tasks) > 1

    async def link(self, report: ReplicaExited) -> list[AnyReport]:
        """Link the files of an item that has succeeded. Return a doubt if that fails."""
        attempt = report.attempt
        if not self.concerns(report):
            return []
        live = self._state.workflows[attempt.workflow]
        checkpoint = live.tasks[attempt.task].vertex.spec.checkpoint
        assert checkpoint is not None
        source = managed_path(live, attempt.task, attempt.item)
        target = path_in_run_dir(live, attempt.task, str(checkpoint.path))
        try:
            with anyio.fail_after(TIMEOUT_S):
                period = period_of(await read_periods(partial(read_record, self._deps.store)), attempt.workflow)
                root = period.runs_dir or f"{self._deps.settings.daemon.state_dir or default_state_dir()}/runs"
                await self._reader.wait_for(lambda: link_files(os.path.abspath(f"{root}/{source}"), f"{root}/{target}"))
        except (OSError, Unavailable) as error:
            text = f"later tasks may not find its files in `checkpoint.path` ({str(error) or 'timed out'})"
            return [DoubtFound(attempt, new_doubt("item_checkpoints", f"{text}; put the item's value in the path"))]
        return []


def link_files(source: str, target: str) -> None:
    """Give `target` the directories below `source`, with a link to each file. Raise `OSError` if that fails."""
    workflow_dir = os.path.realpath(os.path.dirname(source))
    any_generation = source.rpartition(".checkpoint")[0] + ".checkpoint"  # A task that starts over gets a new suffix.
    files_count = 0
    for parent, directories, files in os.walk(source):
        directory = target + parent.removeprefix(source)
        if not os.path.realpath(directory).startswith(f"{workflow_dir}/"):
            raise OSError("a link leads out of the run directory")
        files_count += len(files) + len(directories)
        if files_count > FILES_COUNT:
            raise OSError(f"there are more than {FILES_COUNT:,}")
        os.makedirs(directory, exist_ok=True)
        for name in (*files, *(each for each in directories if os.path.islink(f"{parent}/{each}"))):
            link = f"{directory}/{name}"
            if os.path.islink(link) and os.readlink(link).startswith(any_generation):
                os.unlink(link)
            with suppress(FileExistsError):
                os.symlink(f"{parent}/{name}", link)
