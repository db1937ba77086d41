"""List the distinct warnings of a task that has ended.

A task that succeeded lists all warnings of its items. Any other task lists only the warnings that a service in its gang
was restarted. A warning that the run already shows as a doubt is left out.

Thousands of items may each have their own text for one problem, such as an invalid `loss`. So that these hide no other
problem, the list begins with the first text of each key in `Item.warnings`, continues with the second, and so on.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from ffd.core.pages import TaskPage, WarningPage
from ffd.core.workflow.doubts import concerning
from ffd.core.workflow.live import LiveWorkflow
from ffd.views.service_warnings import item_restarts

MAX_LISTED_COUNT: Final = 10


def with_warnings(page: TaskPage, live: LiveWorkflow, own_warnings: Sequence[str]) -> TaskPage:
    """Add the warnings of a task's items to its page, after the non-empty `own_warnings` of the task as a whole."""
    item_counts: Counter[str] = Counter()  # by text
    text_counts: Counter[str] = Counter()  # by key
    # Each distinct text, as (its position among the texts of its key, the first item that has it or -1, the text).
    distinct = [(0, -1, text) for text in own_warnings if text]
    task = live.tasks[page.name]
    for index, item in enumerate(task.items):
        warnings = item.warnings if task.row.state == "succeeded" else item_restarts(item)
        keys = {text: key for key, text in (warnings or {}).items()}
        for text, key in keys.items():
            if text not in item_counts:
                distinct.append((text_counts[key], index, text))
                text_counts[key] += 1
            item_counts[text] += 1

    doubt_texts = "\n".join([doubt.text for doubt in concerning(live.row.doubts, page.name)])
    found = [(index, text) for _, index, text in sorted(distinct) if text not in doubt_texts]
    listed = [WarningPage(text=text, item=at, item_count=item_counts[text]) for at, text in found[:MAX_LISTED_COUNT]]
    return replace(page, warnings=tuple(listed), warnings_count=len(found))
