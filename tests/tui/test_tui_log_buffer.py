"""The log view keeps the newest lines, up to its limit."""

import asyncio

import pytest
from rich.style import Style
from textual.app import App

from ffd.protocol.shapes import LogLines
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


def test_a_lost_range_is_shown_after_the_line_that_it_cut() -> None:
    assembler = log.LineAssembler()
    assert assembler.take("t", LogLines("t", 0, 1, 0, 0, b"cut", 0, 3), False) == []
    entries = assembler.take("t", LogLines("t", 0, 1, 0, 9, b"", 6, 9, "expired"), False)
    assert [entry.text for entry in entries] == ["cut", "-- bytes 3 to 9 of this log have expired --"]


@pytest.mark.parametrize(
    ("data", "shown"),
    [
        (b"cut\r\nwhole\r\n", ["whole"]),
        (b"8%\r99%\r100%", ["100%"]),
        (b"end of a long line", ["end of a long line"]),
        (b"cut\n\rbatch 7\x1b[A\r       \r\n\x1b[2K\x1b]8;;file:///a\x1b\\a\x1b]8;;\x1b\\\n", ["batch 7", "a"]),
    ],
)
def test_a_tail_shows_whole_lines_and_the_last_state_of_a_bar(data: bytes, shown: list[str]) -> None:
    assembler = log.LineAssembler()
    entries = assembler.take("t", LogLines("t", 0, 1, 0, 9, data, 0, 9 + len(data)), True) + assembler.end()
    assert [entry.text for entry in entries] == shown
