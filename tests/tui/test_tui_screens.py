"""Golden tests for each screen at two terminal sizes. To regenerate, run with FFD_GOLDEN=write and review the diff."""

import os
from pathlib import Path

import anyio
import pytest
from support.tui.tui_driver import Open

from ffd.tui.widgets.question import Question

pytestmark = pytest.mark.full

GOLDEN = Path(__file__).parent / "golden"
SIZES = ((180, 48), (80, 24))
SCREENS: dict[str, tuple[str, ...]] = {  # screen name -> keys that open it from the workflow list
    "overview": ("escape",),
    "workflows": (),
    "tasks": ("enter",),
    "graph": ("enter", "2"),
    "timeline": ("enter", "3"),
    "events": ("enter", "4"),
    "outputs": ("enter", "5"),
    "document": ("enter", "6"),
    "items": ("enter", "j", "enter"),
    "why": ("enter", "j", "j", "w"),
    "logs": ("l",),
    "describe": ("enter", "j", "d"),
    "keys": ("question_mark",),
    "cancel": ("x",),
    "retry": ("j", "j", "j", "r"),
    "queue": ("colon", *"queue", "enter"),
    "nodes": ("colon", *"nodes", "enter"),
    "node": ("colon", *"nodes", "enter", "enter"),
    "drain": ("colon", *"nodes", "enter", "D"),
    "gpus": ("colon", *"gpus", "enter"),
    "shares": ("colon", *"shares", "enter"),
    "quotas": ("colon", *"quotas", "enter"),
    "daemon": ("colon", *"daemon", "enter"),
}


@pytest.mark.parametrize("size", SIZES, ids=lambda size: f"{size[0]}x{size[1]}")
def test_each_screen_matches_its_golden_file(dashboard: Open, size: tuple[int, int]) -> None:
    async def shown() -> dict[str, str]:
        texts = {}
        async with dashboard(size) as driver:
            for name, keys in SCREENS.items():
                texts[name] = await driver.press(*keys)
                if name == "overview":
                    texts[name] = await driver.until("█ ████████")  # the highlight arrives a little later
                if isinstance(driver.app.screen, Question):
                    await driver.press("n")
                driver.app.go("workflows")
                await driver.wait_idle()
        return texts

    for name, text in anyio.run(shown).items():
        path = GOLDEN / f"{name}-{size[0]}x{size[1]}.txt"
        if os.environ.get("FFD_GOLDEN") == "write":
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
        assert text == path.read_text(), name
