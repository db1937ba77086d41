"""Somebody at the keyboard of a dashboard in a test."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import anyio
from textual import events
from textual.keys import _character_to_key
from textual.pilot import Pilot

from ffd.tui.app import Dashboard

WAIT_S = 30.0
Open = Callable[..., AbstractAsyncContextManager["Hands"]]


class Hands:
    """Somebody at the keyboard of a dashboard."""

    def __init__(self, app: Dashboard, pilot: Pilot[None]) -> None:
        self.app = app
        self._pilot = pilot

    def screen(self) -> str:
        """What is on the terminal."""
        strips = self.app.screen._compositor.render_strips()
        return "\n".join(strip.text.rstrip() for strip in strips).rstrip() + "\n"

    async def rest(self) -> str:
        """Until nothing moves any more."""
        before = ""
        while (now := self.screen()) != before:
            before = now
            for _ in range(3):
                await self._pilot.pause()
        return now

    async def press(self, *keys: str) -> str:
        await self._pilot.press(*keys)
        return await self.rest()

    async def paste(self, text: str) -> str:
        """All keys at once, as when the machine is slower than who types. `\n` is Enter."""
        for each in text:
            key = "enter" if each == "\n" else _character_to_key(each)
            self.app.post_message(events.Key(key, None if each == "\n" else each))
        return await self.rest()

    async def resize(self, width: int, height: int) -> str:
        await self._pilot.resize_terminal(width, height)
        return await self.rest()

    async def until(self, *words: str) -> str:
        """Until all of these words are on the screen."""
        with anyio.fail_after(WAIT_S):
            while not all(word in self.screen() for word in words):
                await self._pilot.pause()
        return self.screen()

    async def type(self, text: str) -> str:
        """A line, with Enter."""
        names = {
            " ": "space",
            "_": "underscore",
            "/": "slash",
            ".": "full_stop",
            ":": "colon",
            "-": "minus",
            "=": "equals_sign",
        }
        return await self.press(*(names.get(each, each) for each in text), "enter")
