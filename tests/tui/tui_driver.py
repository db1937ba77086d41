"""Keyboard and screen helpers for dashboard tests."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import anyio
from textual import events
from textual.keys import _character_to_key
from textual.pilot import Pilot

from ffd.tui.app import Dashboard

WAIT_S = 30.0
Open = Callable[..., AbstractAsyncContextManager["Driver"]]


class Driver:
    """A test driver that sends keys to a dashboard and reads its screen."""

    def __init__(self, app: Dashboard, pilot: Pilot[None]) -> None:
        self.app = app
        self._pilot = pilot

    def screen(self) -> str:
        """Return the text on the screen."""
        strips = self.app.screen._compositor.render_strips()
        return "\n".join(strip.text.rstrip() for strip in strips).rstrip() + "\n"

    async def wait_idle(self) -> str:
        """Wait until the screen stops changing, and return its text."""
        before = ""
        while (now := self.screen()) != before:
            before = now
            for _ in range(3):
                await self._pilot.pause()
        return now

    async def press(self, *keys: str) -> str:
        await self._pilot.press(*keys)
        return await self.wait_idle()

    async def paste(self, text: str) -> str:
        """Send all keys at once, as if the user typed faster than the dashboard responds. A newline sends Enter."""
        for character in text:
            key = "enter" if character == "\n" else _character_to_key(character)
            self.app.post_message(events.Key(key, None if character == "\n" else character))
        return await self.wait_idle()

    async def resize(self, width: int, height: int) -> str:
        await self._pilot.resize_terminal(width, height)
        return await self.wait_idle()

    async def until(self, *words: str) -> str:
        """Wait until the screen contains all of `words`."""
        with anyio.fail_after(WAIT_S):
            while not all(word in self.screen() for word in words):
                await self._pilot.pause()
        return self.screen()

    async def type(self, text: str) -> str:
        """Type `text` and press Enter."""
        names = {
            " ": "space",
            "_": "underscore",
            "/": "slash",
            ".": "full_stop",
            ":": "colon",
            "-": "minus",
            "=": "equals_sign",
        }
        return await self.press(*(names.get(character, character) for character in text), "enter")
