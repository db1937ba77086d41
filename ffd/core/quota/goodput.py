"""Goodput accounting: split an item's time into waiting, starting, running and lost.

Every millisecond between an item's creation and its end belongs to exactly one part, except the time in which an outage
hid an attempt's end. For example:

    09:00  The item is ready.                    waiting    1h
    10:00  It gets its nodes.                    starting   5m
    10:05  All replicas are running.             running    2h
    12:05  It reports a checkpoint.              lost       25m
    12:30  A node fails.                         waiting    1m, which includes the backoff
    12:31  The next attempt gets its nodes.

`accounting.lost_since_ms` decides how much of a failed attempt is lost. The totals are stored in the item's row, so
their size does not depend on the number of attempts, and they need no event log. `TimeTotals` describes the fields.
"""

from collections import Counter
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from ffd.core.model import TERMINAL, Attempt, Cause, Item
from ffd.core.pages import TimePage
from ffd.core.quota.accounting import all_running_at_ms, is_unconfirmed, lost_since_ms, unconfirmed_since_ms
from ffd.core.row_parts.item_progress import TimeTotals
from ffd.core.spec import Task

PENDING_STATES: Final = frozenset({"ready", "backoff", "ended"})
PARTS: Final = ("running_ms", "starting_ms", "waiting_ms", "lost_ms", "unconfirmed_ms")
SHORT_INTERVAL_MS: Final = 300_000  # the checkpoint interval with which `avoidable_ms` compares
EMPTY: Final = TimeTotals()
PARTIAL: Final = TimeTotals(is_partial=True)


def totals_of(item: Item) -> TimeTotals:
    """Return an item's totals. They are partial if it changed state under a release that kept no totals."""
    return item.times or (PARTIAL if item.since_at_ms else EMPTY)


def after_wait(item: Item, opened_at_ms: int, at_ms: int) -> TimeTotals:
    """Return a pending item's totals, including the time in the state that it leaves at `at_ms`."""
    old, waited_ms = totals_of(item), at_ms - (item.since_at_ms or opened_at_ms)
    if waited_ms <= 0:
        return old
    return replace(old, waiting_ms=old.waiting_ms + waited_ms, last_wait_ms=old.last_wait_ms + waited_ms)


def after_attempt(
    old: TimeTotals, task: Task, attempt: Attempt, failure: Cause | None, stopped_at_ms: int, at_ms: int
) -> TimeTotals:
    """Return the totals including an attempt that ended at `at_ms`. `failure` is None unless it failed."""
    started_at_ms, kept_until_ms = all_running_at_ms(attempt, at_ms), at_ms
    unconfirmed_ms, repeated_ms, failures = 0, 0, old.failures
    if failure is not None:
        kept_until_ms = lost_since_ms(task, attempt, stopped_at_ms, at_ms)
        if is_unconfirmed(task, attempt):
            unconfirmed_ms = kept_until_ms - unconfirmed_since_ms(attempt, kept_until_ms)
        if attempt.saves is not None and attempt.saves.last_at_ms:
            worked_until_ms = attempt.hung_at_ms or (stopped_at_ms if attempt.stop_cause else at_ms)
            repeated_ms = max(0, worked_until_ms - kept_until_ms)
        failures = dict(failures or {})
        failures[failure.kind] = failures.get(failure.kind, 0) + 1
    return TimeTotals(
        running_ms=old.running_ms + kept_until_ms - started_at_ms,
        starting_ms=old.starting_ms + max(0, started_at_ms - attempt.admitted_at_ms),
        waiting_ms=old.waiting_ms,
        lost_ms=old.lost_ms + at_ms - kept_until_ms,
        unconfirmed_ms=old.unconfirmed_ms + unconfirmed_ms,
        failures=failures,
        is_partial=old.is_partial,
        repeated_ms=old.repeated_ms + repeated_ms,
        avoidable_ms=old.avoidable_ms + repeated_ms - repeated_ms % SHORT_INTERVAL_MS,
    )


def time_page(items: Sequence[Item], opened_at_ms: int, now_ms: int) -> TimePage | None:
    """Add up the time of some items of one task until `now_ms`. Return None if nothing is known about it."""
    stored = [item.times for item in items if item.times is not None]
    unfinished = [item for item in items if item.state not in TERMINAL]
    if not stored and not unfinished:
        return None
    running_ms, starting_ms, waiting_ms, lost_ms, unconfirmed_ms = (sum(map(attrgetter(p), stored)) for p in PARTS)
    for item in unfinished:
        if item.live is None:
            waiting_ms += max(0, now_ms - (item.since_at_ms or opened_at_ms))
        else:
            started_at_ms = all_running_at_ms(item.live, now_ms)
            starting_ms += max(0, started_at_ms - item.live.admitted_at_ms)
            running_ms += now_ms - started_at_ms
    failures: Counter[str] = Counter()
    for counts in filter(None, map(attrgetter("failures"), stored)):
        failures.update(counts)
    return TimePage(
        running_ms=running_ms,
        starting_ms=starting_ms,
        waiting_ms=waiting_ms,
        lost_ms=lost_ms,
        unconfirmed_ms=unconfirmed_ms,
        repeated_ms=sum(map(attrgetter("repeated_ms"), stored)),
        avoidable_ms=sum(map(attrgetter("avoidable_ms"), stored)),
        failures=dict(sorted(failures.items())),
        is_partial=any(map(attrgetter("is_partial"), stored))
        or (len(stored) < len(items) and any(item.since_at_ms for item in items if item.times is None)),
    )
