"""Keep running attempts sorted by their expected end time, for backfill and preemption.

There are two sorted lists: one of all attempts, and one of the attempts with GPUs. `State.allocations` keeps them
between scheduling cycles, so an update costs time only for the attempts that changed.

Entries are deleted lazily. A list can therefore contain attempts that have ended, and a second entry for an attempt
that has begun to stop.
"""

from bisect import bisect_right, insort

from ffd.core.model import FOREVER_MS, AttemptId
from ffd.core.quota.tenant_rules import run_timeout_ms
from ffd.core.state.allocations import End
from ffd.core.state.apply import State

OVERDUE_DIVISOR = 4  # An overdue attempt is expected to continue for another quarter of its elapsed time.
MIN_OVERDUE_MS = 60_000
MIN_STOPPING_MS = 1_000
SPARE_COUNT = 64  # A list is rebuilt when it has this many entries more than twice the number of allocations.
_ENTRIES_PER_INSERTION = 8  # Inserting one entry costs about as much as sorting this many.
_MAX_SEQUENCE = 1 << 62  # above every admission sequence number


def sorted_end_times(state: State, now_ms: int, *, with_gpus: bool) -> list[End]:
    """Return the running attempts, sorted by when they are expected to end.

    Each entry is (end time, sequence, attempt). All end times are after `now_ms`. The sequence numbers the attempts in
    order of admission, to break ties. If `with_gpus` is set, only attempts with GPUs are listed.

    The list can contain outdated entries. The caller must skip attempts that no longer have an allocation, and use only
    the first entry of an attempt that appears twice.
    """
    allocations = state.allocations
    if with_gpus:
        index = allocations.gpu_ends
        running_count = len(allocations.with_gpus)
    else:
        index = allocations.ends
        running_count = len(allocations)

    if len(index.entries) > 2 * running_count + SPARE_COUNT:  # Most entries are outdated, so rebuild the list.
        index.invalidate_all()
    needing_estimate = allocations.take_outdated(index)  # the attempts that are new or changed since the last call
    _insert_sorted(state, index.entries, needing_estimate, now_ms)
    _reestimate_overdue(state, index.entries, now_ms)
    return index.entries


def _insert_sorted(state: State, entries: list[End], added: list[tuple[int, AttemptId]], now_ms: int) -> None:
    """Estimate when each attempt in `added` will end, and insert it into the sorted list `entries`.

    `added` has (sequence, attempt) pairs. The sequence numbers the attempts in order of admission, to break ties.
    """
    if len(added) * _ENTRIES_PER_INSERTION > len(entries):  # One sort is faster than this many insertions.
        entries += (_estimated_entry(state, sequence, attempt, now_ms) for sequence, attempt in added)
        entries.sort()
    else:
        for sequence, attempt in added:
            insort(entries, _estimated_entry(state, sequence, attempt, now_ms))


def _reestimate_overdue(state: State, entries: list[End], now_ms: int) -> None:
    """Remove the entries whose end time has passed, and reinsert the attempts that still run with a new estimate."""
    overdue_count = bisect_right(entries, (now_ms, _MAX_SEQUENCE))
    overdue = entries[:overdue_count]
    del entries[:overdue_count]
    for _, sequence, attempt in overdue:
        if attempt in state.allocations:
            insort(entries, _estimated_entry(state, sequence, attempt, now_ms))


def _estimated_entry(state: State, sequence: int, attempt: AttemptId, now_ms: int) -> End:
    return end_at_ms(state, attempt, now_ms), sequence, attempt


def end_at_ms(state: State, attempt: AttemptId, now_ms: int) -> int:
    """Estimate when an attempt will end. The result is after `now_ms`, or `FOREVER_MS` if there is no estimate.

    A stopping attempt is expected to use its whole grace period.
    """
    workflow = state.workflows[attempt.workflow]
    task = workflow.dag.tasks[attempt.task]
    item = workflow.tasks[attempt.task].items[attempt.item]
    running = item.live
    assert running is not None
    if item.state == "stopping":
        grace_ends_at_ms = item.since_at_ms + running.stop_grace_ms
        return max(now_ms + MIN_STOPPING_MS, grace_ends_at_ms)

    duration_ms = state.duration_estimates.duration_ms(workflow.series, task)  # 0 if unknown
    project_limit_ms = running.max_run_ms
    if project_limit_ms and (not duration_ms or duration_ms > project_limit_ms):
        duration_ms = project_limit_ms
    if not duration_ms:
        return FOREVER_MS

    began_at_ms = running.running_at_ms or now_ms  # An attempt that is still starting counts as beginning now.
    if began_at_ms + duration_ms > now_ms:
        return began_at_ms + duration_ms
    return _overdue_end_at_ms(began_at_ms, run_timeout_ms(task, running), now_ms)


def likely_end_at_ms(state: State, attempt: AttemptId, began_at_ms: int, now_ms: int) -> int:
    """Estimate when an attempt will end like `end_at_ms`, but treat an attempt without an estimate as overdue."""
    at_ms = end_at_ms(state, attempt, now_ms)
    return at_ms if at_ms < FOREVER_MS else _overdue_end_at_ms(began_at_ms, 0, now_ms)


def _overdue_end_at_ms(began_at_ms: int, timeout_ms: int, now_ms: int) -> int:
    """Guess when an attempt that has outlasted its estimate will end. `timeout_ms` is 0 if it has no timeout.

    Expect it to continue for a quarter of its elapsed time, and at least a minute, unless its timeout comes first.
    """
    elapsed_ms = now_ms - began_at_ms
    remaining_ms = max(MIN_OVERDUE_MS, elapsed_ms // OVERDUE_DIVISOR)
    if timeout_ms > elapsed_ms:
        remaining_ms = min(remaining_ms, timeout_ms - elapsed_ms)
    return now_ms + remaining_ms
