"""Find the warning about a GPU driver's problem in a run's items, for `ffd why`.

`core.handlers.faults.driver_problems` stores that warning.
"""

from typing import Final

from ffd.core.scheduler.pending_item import label
from ffd.core.text import DRIVER_PROBLEM
from ffd.core.workflow.live import LiveWorkflow

MAX_SEARCHED_COUNT: Final = 10_000  # items of each task; `ffd describe` shows the warnings of later ones


def driver_warnings(live: LiveWorkflow, only_task: str = "", only_item: int = -1) -> list[str]:
    """Return the first such warning of a run, task or item, if it has any."""
    first = max(only_item, 0)
    count = MAX_SEARCHED_COUNT if only_item < 0 else 1
    for name, task in live.tasks.items():
        if only_task not in ("", name):
            continue
        for offset, item in enumerate(task.items[first : first + count]):
            warnings = item.live.warnings if item.live else item.warnings
            if warnings and DRIVER_PROBLEM in warnings:
                return [f"{label(live, name, first + offset)}: {warnings[DRIVER_PROBLEM]}"]
    return []
