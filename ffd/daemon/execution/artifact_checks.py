"""Verify the artifacts of cached results at the moment of a cache hit (see `core.handlers.cache_lookup`).

The core cannot access files, so it sends a `CheckArtifacts` effect and waits for the `ArtifactsChecked` report. A check
that is lost in a restart is requested again, because its items are still waiting for their cache lookup.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import anyio

from ffd.core.effects import Artifact, CheckArtifacts
from ffd.core.reports import ArtifactsChecked
from ffd.core.spec import PYTHON_RESOLVER, STORED_SCHEME
from ffd.daemon.write_path.inbox import Inbox
from ffd.errors import FfdError
from ffd.plugins.interfaces import optional
from ffd.plugins.ports import Runtime

if TYPE_CHECKING:
    from ffd.daemon.checks.run_checks import RunChecks

WORKERS_COUNT = 4  # for each run, so that its slow files do not delay the cache hits of other runs
FILE_CHECKS_COUNT = 256  # for all runs, including the checks that hang
STORE_CHECKS_COUNT = 16  # for all runs, because the blob store uses the daemon's shared threads


class ArtifactChecker:
    """The workers that execute `CheckArtifacts` effects during one leader term.

    `require_stored(project, digest)` raises an error unless a stored artifact is complete, and keeps it from being
    collected.
    """

    def __init__(
        self,
        runtime: Runtime,
        inbox: Inbox,
        require_stored: Callable[[str, str], Awaitable[None]],
        checks: RunChecks | None = None,
    ) -> None:
        self._require_stored = require_stored
        self._runtime = runtime
        self._inbox = inbox
        self._checks = checks
        self._file_checks = asyncio.Semaphore(FILE_CHECKS_COUNT)
        self._store_checks = asyncio.Semaphore(STORE_CHECKS_COUNT)
        self._pending: asyncio.Queue[CheckArtifacts] = asyncio.Queue()  # bounded by the number of ready items

    def perform(self, effect: CheckArtifacts) -> None:
        self._pending.put_nowait(effect)

    def tasks(self) -> list[Callable[[], Awaitable[None]]]:
        return [self._run]

    async def _run(self) -> None:
        workers: WeakValueDictionary[int, asyncio.Semaphore] = WeakValueDictionary()  # by run
        async with anyio.create_task_group() as group:
            while True:
                check = await self._pending.get()
                group.start_soon(
                    self._check, check, workers.setdefault(check.workflow, asyncio.Semaphore(WORKERS_COUNT))
                )

    async def _check(self, check: CheckArtifacts, workers: asyncio.Semaphore) -> None:
        artifacts = [artifact for _, group in check.items for artifact in group]
        find_stale = partial(self._find_stale, check.workflow)
        async with workers:
            stale = await find_stale(artifacts)
            reads = await self._checks.before_hit(check, find_stale) if self._checks else {}
        verdicts = tuple((item, stale.isdisjoint(group)) for item, group in check.items)
        await self._inbox.report([ArtifactsChecked(check.workflow, check.round, check.task, verdicts, reads)])

    async def _find_stale(self, workflow: int, artifacts: list[Artifact]) -> set[Artifact]:
        files = [each for each in artifacts if not each.path.startswith(STORED_SCHEME)]
        stored = [each for each in artifacts if each.path.startswith(STORED_SCHEME)]
        stale: set[Artifact] = set()
        if files:
            async with self._file_checks:
                stale.update(await optional.stale_artifacts(self._runtime, workflow, files))
        if stored:
            async with self._store_checks:
                stale.update([each for each in stored if await self._is_gone(each)])
        return stale

    async def _is_gone(self, artifact: Artifact) -> bool:
        # The lock file of a Python environment also counts as gone if the runtime no longer has that environment.
        is_lock = artifact.name == "lock" and artifact.task.startswith(PYTHON_RESOLVER)
        runtime = self._runtime
        if (
            is_lock
            and optional.supports(runtime, optional.BuildsEnvironmentsEarly)
            and await runtime.lacks_environment(artifact)
        ):
            return True
        project, _, digest = artifact.path.removeprefix(STORED_SCHEME).rpartition("/")
        try:
            await self._require_stored(project, digest)
        except FfdError:  # If the blob store cannot say, running the task is the safe choice.
            return True
        return False
