"""Warn at submission if a new run may resume from the checkpoints that a finished run with another command has left.

    ffd run --checkpoint out -- python train.py --epochs 10
    ffd run --checkpoint out -- python train.py --epochs 20     gets a warning that names the first run

Only the user knows whether that is meant, so it is not an error. A run with `after` gets no warning.

A `Place` is a checkpoint directory, and a `Training` is the task and arguments that use it. Each directory is compared
only with the run that used it last.
"""

import os
from contextlib import suppress

import anyio
import anyio.to_thread

from ffd.api.access import Access
from ffd.core.commands import Submit
from ffd.core.pages import WorkflowPage
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.files.written_paths import Place, Training, has_checkpoint_paths, planned_row, trainings
from ffd.errors import FfdError
from ffd.plugins.ports import Capabilities, ListQuery

RUNS_COUNT = 50  # Only the project's newest runs are examined.
REMEMBERED_COUNT = 500  # runs whose directories are kept in memory
WARNINGS_COUNT = 5
TIMEOUT_S = 3.0  # A slow store or a stalled mount must not block a submission.


class EarlierCheckpoints:
    """The search for the last user of a checkpoint directory. It remembers the directories of recent runs."""

    def __init__(self, capabilities: Capabilities) -> None:
        self._capabilities = capabilities
        self._remembered: dict[tuple[int, int], dict[str, Training]] = {}  # by ID and end time, then by `Place.key`

    async def warnings(self, access: Access, command: Submit) -> tuple[str, ...]:
        if command.after or not has_checkpoint_paths(command.spec):
            return ()
        with anyio.move_on_after(TIMEOUT_S), suppress(FfdError):
            return await self._search(access, command)
        return ()

    async def _search(self, access: Access, command: Submit) -> tuple[str, ...]:
        may_look = self._capabilities.has_files and access.is_daemon_user
        directories = await anyio.to_thread.run_sync(
            _filled_directories, command, may_look, abandon_on_cancel=True, limiter=anyio.CapacityLimiter(1)
        )
        if not directories:
            return ()
        pages = await access.engine.workflows(ListQuery(project=command.project, limit=RUNS_COUNT))
        ended = [page for page in pages if page.project == command.project and page.ended_at_ms]
        warnings: dict[str, str] = {}
        for page in sorted(ended, key=lambda page: page.ended_at_ms, reverse=True):
            if not directories:
                break
            if not page.first_attempt_at_ms:
                continue
            earlier = await self._directories_of(access, page)
            for place in [place for place in directories if place.key in earlier]:
                training = directories.pop(place)
                if not training.is_like(earlier[place.key]):
                    warnings[training.task.name] = (
                        f"task {training.task.name} may resume from the checkpoints that {page.handle} left in "
                        f"{place.shown} with another command or other parameters; to start from the beginning, "
                        "use another directory"
                    )
        return tuple(warnings.values())[:WARNINGS_COUNT]

    async def _directories_of(self, access: Access, page: WorkflowPage) -> dict[str, Training]:
        key = (page.id, page.ended_at_ms)
        if key not in self._remembered:
            run = await access.engine.stored_run(page.id)
            found = await anyio.to_thread.run_sync(lambda: trainings(Dag(run.spec), run.row))
            if len(self._remembered) >= REMEMBERED_COUNT:
                self._remembered.clear()
            self._remembered[key] = {place.key: training for place, training in found.items()}
        return self._remembered[key]


def _filled_directories(command: Submit, may_look: bool) -> dict[Place, Training]:
    """Return the submission's checkpoint directories. With `may_look`, leave out those that are missing or empty."""
    directories = trainings(Dag(command.spec), planned_row(command, now_ms=0))
    return {place: each for place, each in directories.items() if not (may_look and _is_empty(place.key))}


def _is_empty(path: str) -> bool:
    if not path.startswith("/"):  # a bucket
        return False
    try:
        with os.scandir(path) as entries:
            return next(entries, None) is None
    except OSError, ValueError:
        return True
