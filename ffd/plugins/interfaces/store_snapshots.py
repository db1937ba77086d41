"""Snapshots of the built-in stores, which let `ffd fsck` run beside a daemon."""

from contextlib import AbstractAsyncContextManager
from importlib import import_module
from pathlib import Path
from typing import Any, Protocol

from ffd.core.model import Rows
from ffd.plugins.ports import Loaded, StoryEntry, Verdict

MODULES = {"sqlite": "ffd.plugins.store.sqlite.snapshot", "postgres": "ffd.plugins.store.postgres.snapshot"}


class CheckedStore(Protocol):
    """The methods of `ports.Store` that the integrity check uses."""

    async def verify(self) -> Verdict: ...

    async def load(self, lease: None) -> Loaded: ...

    async def read_workflow(self, workflow: int) -> Rows: ...

    async def read_story(self, after: tuple[int, int], *, limit: int) -> list[StoryEntry]: ...


def snapshot_of(name: str, state_dir: Path, settings: Any) -> AbstractAsyncContextManager[CheckedStore] | None:
    """Return a read-only view of the named store at one commit, or None if the store cannot provide one.

    `settings` is the store's own table. The view takes no lease and changes nothing, so a daemon can keep running.
    """
    if name not in MODULES:
        return None
    view: AbstractAsyncContextManager[CheckedStore] = import_module(MODULES[name]).open_snapshot(state_dir, settings)
    return view
