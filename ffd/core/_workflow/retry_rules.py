"""Decide whether a failed attempt is retried, and how progress resets the retry limits.

A run that lasts for weeks meets many unrelated failures, which must not add up as if they were a crash loop. An attempt
has *made progress* if it ran for 10 minutes and, if its item has ever reported a checkpoint, reported one too.

    count                     reset by progress
    backoff exponent          yes
    infrastructure retries    only for a task with `checkpoint`, because any other task starts again from zero
    `retry.max_count`         no
"""

from __future__ import annotations

from typing import Final

from ffd.core._limits import Limits
from ffd.core.model import INFRASTRUCTURE_CAUSES, Attempt, Cause, Item
from ffd.core.spec import Task

PROGRESS_MS: Final = 600_000
# However much progress an item makes, it gets at most this multiple of `limits.infrastructure_retries_count`. A program
# that declares a checkpoint but never writes one could otherwise be retried forever.
LIFETIME_FACTOR: Final = 100
# Retrying cannot help after these causes. For example, the same expression would fail again on the same values.
# After "output", the program has already succeeded.
FINAL_CAUSES: Final = frozenset({"item-cancelled", "queue-timeout", "input", "output", "expression"})


def has_made_progress(item: Item, attempt: Attempt, now_ms: int) -> bool:
    has_run_long = 0 < attempt.running_at_ms <= now_ms - PROGRESS_MS
    return has_run_long and (item.checkpoint is None or attempt.saved_at_ms > 0)


def failures_in_a_row(item: Item, cause: Cause) -> int:
    """Count the item's earlier failures since its last progress, in the category of `cause`."""
    if cause.kind in INFRASTRUCTURE_CAUSES:
        return item.infra_failures - item.infra_failures_at_progress
    return item.user_failures - item.user_failures_at_progress


def will_retry(task: Task, item: Item, cause: Cause, limits: Limits, *, has_progressed: bool) -> bool:
    """Return whether a failed attempt is retried automatically.

    Infrastructure failures get up to `limits.infrastructure_retries_count` retries, and the task's own failures get up
    to `retry.max_count`. If `retry.causes` is set, only the listed causes are retried, in both categories.
    """
    retry, bound = task.retry, limits.infrastructure_retries_count
    if cause.kind in FINAL_CAUSES:
        return False
    code = 128 + cause.signal if cause.signal else cause.exit_code
    named = cause.kind in retry.causes or str(code) in retry.causes
    if cause.kind == "gpu-error" and code > 0:  # recognized from the log; the process itself ended with an error
        named = named or "error" in retry.causes
    if retry.causes and not named:
        return False
    if cause.kind not in INFRASTRUCTURE_CAUSES:
        return item.user_failures < retry.max_count
    if task.checkpoint is None:
        return item.infra_failures < bound
    return (has_progressed or failures_in_a_row(item, cause) < bound) and item.infra_failures < LIFETIME_FACTOR * bound
