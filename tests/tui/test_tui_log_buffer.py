"""The log view keeps the newest lines, up to its limit."""

import asyncio

from rich.style import Style
from textual.app import App

from ffd.tui.widgets import log


def test_lines_are_dropped_only_above_the_limit(monkeypatch):
    monkeypatch.setattr(log, "MAX_LINES", 10)

    async def check():
        async with App().run_test() as pilot:
            view = log.Log()
            await pilot.app.mount(view)
            for number in range(25):
                view.add([log.Entry("task", Style(), str(number))])
                assert [int(entry.text) for entry in view.entries] == list(range(number + 1))[-10:]

    asyncio.run(check())
