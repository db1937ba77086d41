"""Check, measure and delete the files of some items of a finished run (`ffd rm --files`).

The core checks what the run's own tasks need. This module checks what cached results and other runs need.

`command_sender` calls `check`, commits the removal, and then calls `delete`. `measure` says what would be deleted.
"""

import re
from collections.abc import Sequence

import anyio.lowlevel
import anyio.to_thread

from ffd.core.model import Workflow
from ffd.core.state.apply import State
from ffd.core.text import some
from ffd.core.workflow.checkpoints.removed_files import refuse_if_awaited, refuse_removal
from ffd.daemon.backend.cached_results import BATCH_COUNT
from ffd.daemon.backend.disk_usage import PROJECT_LIMIT_S, directories_of
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.loaded_term import LoadedTerm
from ffd.errors import Refusal
from ffd.host.tree_size import TreeSize
from ffd.plugins.support import workflow_directories
from ffd.plugins.support.runtime_history import read_periods
from ffd.protocol.removal_shapes import FileRemoval


class ItemFiles:
    """The directories of the items `items` of one task."""

    def __init__(self, deps: Dependencies, term: LoadedTerm, workflow: int, task: str, items: Sequence[int]) -> None:
        self._deps = deps
        self._term = term
        self._workflow = workflow
        self._task = task
        self._items = items

    async def measure(self) -> FileRemoval:
        handle = await self._term.names.handle(self._workflow)
        directories: list[str] = []
        size = TreeSize(self._now_s() + PROJECT_LIMIT_S, self._now_s)

        def add(run_directory: str) -> None:
            for directory in workflow_directories.item_directories(run_directory, self._task, self._items):
                directories.append(directory)
                size.add_tree(directory)

        for run_directory in await self._run_directories():
            await anyio.to_thread.run_sync(add, run_directory, abandon_on_cancel=True)
        return FileRemoval(self._workflow, handle, tuple(directories), size.size_bytes, size.is_partial)

    def _now_s(self) -> float:
        return self._deps.clock.monotonic_ms() / 1000

    async def check(self) -> None:
        """Raise `Refusal` if something may still need the files, or if they are out of the daemon's reach."""

        def checked_row(state: State) -> Workflow:
            live = state.workflows[self._workflow]
            if refusal := refuse_removal(live, self._task, self._items):
                raise refusal
            return live.row

        row = await self._term.reads.read(self._workflow, checked_row)
        if self._deps.settings.daemon.runtime == "kubernetes" and not (await self.measure()).directories:
            message = "nothing was deleted: on Kubernetes, the files of a trial go only with the whole run"
            hint = f"download the files that you need, and then run `ffd rm {row.handle}`"
            raise Refusal(message, code="conflict", field="ref", hint=hint)
        if refusal := await self._term.reads.cluster(lambda state: refuse_if_awaited(row, state.workflows.values())):
            raise refusal
        for directory in await self._run_directories():
            if await anyio.to_thread.run_sync(workflow_directories.users_of, directory, abandon_on_cancel=True):
                message = f"a cache hit gave another run a file of {row.handle}, so its files must stay"
                hint = f"`ffd rm {row.handle}` names that run before it asks"
                raise Refusal(message, code="conflict", field="ref", hint=hint)
        if cached := await self._cached_items():
            message = f"cached results name files of {some([f'{self._task}[{index}]' for index in cached])}"
            hint = f"drop them first with `ffd cache drop {row.name}`"
            raise Refusal(message, code="conflict", field="items", hint=hint)

    async def delete(self) -> None:
        for directory in await self._run_directories():
            await anyio.to_thread.run_sync(workflow_directories.remove_item_files, directory, self._task, self._items)

    async def _run_directories(self) -> tuple[str, ...]:
        return directories_of(self._deps, await read_periods(self._term.records.get), self._workflow)

    async def _cached_items(self) -> list[int]:
        """Return the items in whose directories a cached result of any task has a path."""
        path = re.compile(re.escape(f"/{self._workflow}/{self._task}.".encode()) + rb"(\d{1,9})\.")
        named: set[int] = set()
        await self._term.commits.wait_readable()
        for number, (_, stored) in enumerate(list(self._term.state.result_cache), 1):
            named.update(map(int, path.findall(stored)))
            if not number % BATCH_COUNT:
                await anyio.lowlevel.checkpoint()
        return sorted(named.intersection(self._items))
