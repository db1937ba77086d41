"""When what runs will have ended, by forecast: a row that is kept sorted from one cycle to the next.

Sorting all that runs for each forecast would cost what the cluster holds; this costs what changed. The row may hold
attempts that ended meanwhile, or one attempt twice (it is being stopped now): who reads it skips those. Kept in
`Holders`, filled and read here; called by `scheduler.backfill` and `scheduler.preemption` through `ends_of`.
"""

from __future__ import annotations

from bisect import bisect_right, insort

from ffd.core.model import AttemptId
from ffd.core.state.allocations import End
from ffd.core.state.apply import State

FOREVER_MS = 1 << 62
OVERDUE_PART = 4  # what should have ended by now is taken to go on for a quarter of what it ran, at least
OVERDUE_LEAST_MS = 60_000
STOPPING_LEAST_MS = 1_000
SPARE_COUNT = 64  # entries beside one for each holder, before the row is made anew


def ends_of(state: State, now_ms: int, *, with_gpus: bool) -> list[End]:
    """(when, sequence, attempt), all after `now_ms`; of equals the one that was admitted first. `with_gpus`: only those
    that hold some. Whoever is in it and holds nothing any more has ended; of an attempt that is in it twice the first
    counts."""
    holders = state.holders
    ends = holders.gpu_ends if with_gpus else holders.ends
    if len(ends.row) > 2 * (len(holders.with_gpus) if with_gpus else len(holders)) + SPARE_COUNT:
        ends.forget()
    fresh, row = holders.take_fresh(ends), ends.row
    if len(fresh) * 8 > len(row):
        row += (_end(state, *one, now_ms) for one in fresh)
        row.sort()
    else:
        for sequence, attempt in fresh:
            insort(row, _end(state, sequence, attempt, now_ms))
    overdue = bisect_right(row, (now_ms, 1 << 62))
    late, row[:overdue] = row[:overdue], []
    for _, sequence, attempt in late:
        if attempt in holders:
            insort(row, _end(state, sequence, attempt, now_ms))
    return row


def _end(state: State, sequence: int, attempt: AttemptId, now_ms: int) -> End:
    return end_at_ms(state, attempt, now_ms), sequence, attempt


def end_at_ms(state: State, attempt: AttemptId, now_ms: int) -> int:
    """When this attempt will have ended, about; after `now_ms`; FOREVER_MS when nobody knows."""
    live = state.workflows[attempt.workflow]
    task, item = live.dag.tasks[attempt.task], live.tasks[attempt.task].items[attempt.item]
    running = item.live
    assert running is not None
    if item.state == "stopping":
        return max(now_ms + STOPPING_LEAST_MS, item.since_at_ms + running.stop_grace_ms)
    duration_ms = state.forecast.duration_ms(live.series, task)
    if not duration_ms:
        return FOREVER_MS
    began_at_ms = running.running_at_ms or now_ms
    if began_at_ms + duration_ms > now_ms:
        return began_at_ms + duration_ms
    overdue_at_ms = now_ms + max(OVERDUE_LEAST_MS, (now_ms - began_at_ms) // OVERDUE_PART)
    stopped_at_ms = began_at_ms + task.timeouts.run_ms
    return min(overdue_at_ms, stopped_at_ms) if stopped_at_ms > now_ms else overdue_at_ms
