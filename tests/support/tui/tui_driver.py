"""Keyboard and screen helpers for dashboard tests."""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

import anyio
import anyio.lowlevel
from textual import events
from textual.keys import _character_to_key
from textual.pilot import Pilot

from ffd.tui.app import Dashboard

WAIT_S = 30.0
SOON_S = 0.06  # covers the delay of a repaint and of the map's highlight, but not the polling intervals
Open = Callable[..., AbstractAsyncContextManager["Driver"]]


async def wait_for_idle_loop(_min_sleep: float = 0) -> None:
    """Wait until no other task can run and no timer is due soon.

    This replaces Textual's `wait_for_idle`, which sleeps until the process uses little CPU. That takes at least 20 ms,
    and mistakes a process that the machine has not scheduled for an idle one.
    """
    loop = asyncio.get_running_loop()
    with anyio.fail_after(WAIT_S):
        while True:
            await anyio.lowlevel.checkpoint()
            if not loop._ready:
                due_s = min(timer.when() for timer in loop._scheduled if not timer.cancelled())
                if due_s > loop.time() + SOON_S:
                    return
                await anyio.sleep_until(due_s)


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
        """Wait until the dashboard has nothing left to do, and return the text on the screen."""
        await wait_for_idle_loop()
        return self.screen()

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
        with anyio.move_on_after(WAIT_S) as timeout:
            while not all(word in self.screen() for word in words):
                await self._pilot.pause(SOON_S)
        assert not timeout.cancelled_caught, f"the screen lacks some of {words}:\n{self.screen()}"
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
