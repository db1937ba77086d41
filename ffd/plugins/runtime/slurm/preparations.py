"""Prepare what tasks need on the daemon's machine before they queue, because many compute nodes have no internet."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any

from ffd.core.text import some
from ffd.plugins.runtime.launch import Unstartable


class Preparations:
    """The images that pending tasks need. They are pulled one at a time, because a login node is shared.

    Args:
        prepare: Provides an image on the shared file system, or raises Unstartable. It holds the lock while it pulls.
            None means that images are ignored.
        spawn: Runs a coroutine in the background.
        on_done: Called when a preparation has succeeded or failed.
    """

    def __init__(
        self,
        prepare: Callable[[str, asyncio.Lock], Awaitable[object]] | None,
        spawn: Callable[[Coroutine[Any, Any, None]], object],
        on_done: Callable[[], None],
    ) -> None:
        self._prepare, self._spawn, self._on_done = prepare, spawn, on_done
        self._errors: dict[str, str | None] = {}  # None while the work is unfinished, and "" after a success
        self._lock = asyncio.Lock()

    def is_done(self, images: Iterable[str]) -> bool:
        """Start to prepare the images that are new, and return whether all have succeeded or failed."""
        if self._prepare is None:
            return True
        names = list(filter(None, images))
        for name in names:
            if name not in self._errors:
                self._errors[name] = None
                self._spawn(self._run(name))
        return all(self._errors[name] is not None for name in names)

    def error(self, images: Iterable[str]) -> str:
        return next(filter(None, map(self._errors.get, images)), "")

    def keep_only(self, images: set[str]) -> None:
        """Forget the other results, so that a later task finds a deleted image missing, or tries a failed one again."""
        self._errors = {name: error for name, error in self._errors.items() if error is None or name in images}

    def note(self) -> str:
        running = [name for name, error in self._errors.items() if error is None]
        return f"ffd is pulling the image {some(running)}" if running else self.error(self._errors)

    async def _run(self, name: str) -> None:
        assert self._prepare is not None
        try:
            await self._prepare(name, self._lock)
            self._errors[name] = ""
        except (Unstartable, OSError) as error:
            self._errors[name] = str(error)
        self._on_done()
