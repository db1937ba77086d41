"""Apply the events about workflow IDs, run numbers and skipped attempts. `_state.apply` calls these functions.

Restoring a backup loses the workflows and attempts that began after the backup. Their logs and files may still exist,
so ffd skips their numbers. Workflows with IDs below `restored_below` number their new attempts above `attempt_floor`.
"""

from __future__ import annotations

from msgspec.msgpack import encode

from ffd.core import events as ev
from ffd.core._state.persistence import PersistentState
from ffd.core._workflow.live import LiveTask
from ffd.core._workflow.skipped_attempts import with_skip
from ffd.core.model import REMOVED, AttemptId, Item, _Skip


def numbers_skipped(state: PersistentState, e: ev.NumbersSkipped, at_ms: int) -> None:
    """Advance the workflow IDs, run numbers and attempt numbers past those that lost work may have used."""
    state.next_workflow = e.next_workflow
    state.first_number = e.first_number
    state._dirty_meta["next_workflow"] = encode(state.next_workflow)
    if e.first_number:
        state._dirty_meta["first_number"] = encode(e.first_number)
    if e.attempt_floor:
        state.set_restore(e.next_workflow, e.attempt_floor, e.survivors)
        state._dirty_meta["restore"] = encode((e.next_workflow, e.attempt_floor, e.survivors))


def skips_of(state: PersistentState, workflow: int, task: LiveTask) -> tuple[_Skip, ...]:
    """Return the gaps that restores from backups have left in the task's attempt numbers, including the latest."""
    floor = state.attempt_floor if workflow < state.restored_below else 0  # 0 adds no gap.
    survivors: tuple[int, ...] | None = None  # the items that keep their checkpoint directories; None means all
    if not state.restore_keeps_checkpoints:
        survivors = state.survivors.get((workflow, task.vertex.spec.name), ())
    return with_skip(task, floor, survivors)


def leave_lost_checkpoints(state: PersistentState, workflow: int, task: LiveTask) -> None:
    """Give a new checkpoint directory to a task that starts from the beginning after a restore.

    An attempt that the restore lost may have written to the task's directory, with other inputs or parameters. The
    directory depends on `forgotten_count`, so raising that count selects an unused directory.
    """
    row = task.row
    # A restore that keeps no checkpoints (storage format 7) has already changed the directory.
    is_restored = state.restore_keeps_checkpoints and workflow < state.restored_below
    starts_from_beginning = row.forgotten_count >= row.attempts_before  # No earlier attempt's checkpoint is valid.
    if is_restored and starts_from_beginning:
        row.forgotten_count = max(row.forgotten_count, state.attempt_floor)


def attempts_skipped(state: PersistentState, attempt: AttemptId, task: LiveTask, item: Item) -> None:
    """Record the gap in attempt numbers when an item starts its first attempt after a restore.

    If the restore gave the item a new checkpoint directory, also discard its checkpoint value, which describes the
    files in the old directory.
    """
    task.row.skips = skips_of(state, attempt.workflow, task)
    state._dirty_tasks[attempt.workflow, attempt.task] = task.row
    if _has_lost_checkpoint_directory(task, item, attempt.item):
        item.checkpoint = None


def _has_lost_checkpoint_directory(task: LiveTask, item: Item, index: int) -> bool:
    """Return whether a restore has given `item`, which has `index` in its task, a new checkpoint directory.

    Only restores up to storage format 7 did that. They spared the items that they listed as `survivors`, and the tasks
    whose checkpoint path is absolute or a URI.
    """
    checkpoint = task.vertex.spec.checkpoint
    skips_since_last_attempt = [skip for skip in task.row.skips if skip.floor >= item.number]
    survivor_lists = [skip.survivors for skip in skips_since_last_attempt if skip.survivors is not None]
    if checkpoint is None or not survivor_lists or index in survivor_lists[-1]:
        return False
    path = checkpoint.path
    is_absolute = isinstance(path, str) and (path.startswith("/") or "://" in path)
    return not is_absolute


def run_numbers_found(state: PersistentState, e: ev.RunNumbersFound, at_ms: int) -> None:
    for label, number in e.numbers.items():
        state.numbers[label] = number
        state._dirty_meta[f"number/{label}"] = encode(number)


def names_unloaded(state: PersistentState, e: ev.NamesUnloaded, at_ms: int) -> None:
    """Remove the last run numbers of rarely used workflow names from memory.

    Each number moves to a record, which the daemon does not load at startup (see `plugins._interfaces.records`).
    """
    for label in e.labels:
        if label in state.numbers:  # a replay lacks the names of deleted workflows
            project, _, name = label.rpartition("/")
            state._dirty_meta[f"~number/{name}:{project}"] = encode(state.numbers.pop(label))
            state._dirty_meta[f"number/{label}"] = REMOVED
    state.unload_count = e.count
    state._dirty_meta["unload_count"] = encode(e.count)
