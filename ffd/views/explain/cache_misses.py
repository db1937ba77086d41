"""Say why a task with `cache` had to run, from the misses that `cache.misses` has recorded.

An item has an `origin` if it reused a result, and a `number` above 0 once it has had an attempt.
"""

from itertools import islice
from typing import NamedTuple

from ffd.core.cache.cache_key import compute_fingerprint, item_cache_key
from ffd.core.cache.misses import NOTED_ITEMS_COUNT, may_record
from ffd.core.text import some
from ffd.core.workflow.live import LiveWorkflow

SHOWN_COUNT = 5
UNCACHEABLE = (
    "ffd cannot cache it, for example because it reads from a bucket, uses $FFD_RUN_DIR, follows a failed task, "
    "or lists a file that the daemon cannot read"
)


class MissLine(NamedTuple):
    text: str
    snapshots: tuple[str, ...] = ()  # as in `CacheMiss`


def miss_lines(live: LiveWorkflow, task: str, item: int) -> list[MissLine]:
    """Explain the cache misses of a workflow (`task` is ""), a task (`item` is -1) or an item. Group equal reasons."""
    subjects: dict[tuple[str, tuple[str, ...]], list[str]] = {}
    names, item = _selected(live, task, item)
    for name in names:
        each = live.tasks[name]
        for miss in each.row.cache_misses:
            if item in (-1, miss.item) and miss.item < len(each.items) and each.items[miss.item].origin is None:
                label = f"{name}[{miss.item}]" if each.vertex.spec.is_fanout else name
                subjects.setdefault((miss.reason, miss.snapshots), []).append(label)
    lines = [
        MissLine(f"cache miss for {some(labels)}: {reason}", snapshots)
        for (reason, snapshots), labels in islice(subjects.items(), SHOWN_COUNT)
    ]
    if others := [label for labels in islice(subjects.values(), SHOWN_COUNT, None) for label in labels]:
        lines.append(MissLine(f"cache miss for {some(others)}: run `ffd why` on each of them to see its reason"))
    if not lines and task and (reason := _general_reason(live, task, item)):
        return [MissLine(f"cache miss: {reason}")]
    return lines


def _selected(live: LiveWorkflow, task: str, item: int) -> tuple[list[str], int]:
    """Return the tasks to explain, and their item. A sub-workflow stands for its tasks, and its item for one copy's."""
    if not task:
        return list(live.dag.file_order), item
    copies = list(live.dag.copies.get(task, ()))
    if not copies:
        return [task], item
    if item >= 0:
        copies = [copy for copy in copies if copy.template is None][item : item + 1]
    inside = {name for copy in copies for name in copy.tasks}
    return [name for name in live.dag.file_order if name in inside], -1


def _general_reason(live: LiveWorkflow, name: str, item: int) -> str:
    """Return why a task or item without a recorded miss has run, or "" if it has not or does not use the cache."""
    task = live.tasks[name]
    started = (number for number, each in enumerate(task.items) if each.number and each.origin is None)
    number = next((number for number in started if item in (-1, number)), None)
    if task.vertex.spec.cache is None or number is None:
        return ""
    if live.row.no_cache:
        return "the run was submitted with --no-cache"
    if task.row.skips_cache:
        return "a retry named it"
    if not item_cache_key(live, compute_fingerprint(live, task), name, number, {}):
        return UNCACHEABLE
    if number >= NOTED_ITEMS_COUNT or not may_record(task, number):
        return "ffd records the reason only for the first items of a fan-out"
    return "there was no earlier result to compare it with"
