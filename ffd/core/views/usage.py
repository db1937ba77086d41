"""Build the usage report for `ffd usage` from the ended attempts in `quota.accounting` and the running attempts."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import fsum

from ffd.core.pages import UsagePage, UsageReport
from ffd.core.quota.accounting import HOUR_MS, USED, Account, Totals, gpu_millis_by_model
from ffd.core.resources import GPU_MILLIS
from ffd.core.state.apply import State

DIMENSIONS = ("project", "user", "model")
MEASURES = ("gpu_hours", "preempted_gpu_hours", "failed_gpu_hours")  # in the order of `accounting.Totals`
DECIMALS = 6


def usage_report(state: State, since_at_ms: int, now_ms: int) -> UsageReport:
    """Report the usage of every combination of project, user and GPU model, from `since_at_ms` until now."""
    since_at_ms = state.usage.round_down(since_at_ms)
    accounts: dict[Account, Totals] = {}
    for account, part in state.usage.since(since_at_ms):
        accounts[account] = [a + b for a, b in zip(accounts.get(account, (0, 0, 0)), part, strict=True)]
    for attempt, running, live in state.active_attempts():
        held_ms = now_ms - max(running.admitted_at_ms, since_at_ms)
        for model, millis in (
            gpu_millis_by_model(live.spec_of(attempt.task, attempt.item), running).items() if held_ms > 0 else ()
        ):
            accounts.setdefault((live.row.project, live.row.by, model), [0, 0, 0])[USED] += millis * held_ms
    rows = [
        _page(account, [amount / (GPU_MILLIS * HOUR_MS) for amount in totals]) for account, totals in accounts.items()
    ]
    return UsageReport(since_at_ms=since_at_ms, until_at_ms=now_ms, rows=tuple(rows))


def grouped(rows: Iterable[UsagePage], by: Collection[str]) -> tuple[UsagePage, ...]:
    """Add up the rows that agree in the dimensions `by`, and sort the result. The other dimensions are left empty."""
    groups: dict[tuple[str, ...], list[UsagePage]] = {}
    for row in rows:
        groups.setdefault(tuple(getattr(row, name) if name in by else "" for name in DIMENSIONS), []).append(row)
    return tuple(
        _page(key, [round(fsum(getattr(row, name) for row in groups[key]), DECIMALS) for name in MEASURES])
        for key in sorted(groups)
    )


def _page(key: tuple[str, ...], hours: list[float]) -> UsagePage:
    (project, user, model), (used, preempted, failed) = key, hours
    return UsagePage(
        project=project, user=user, model=model, gpu_hours=used, preempted_gpu_hours=preempted, failed_gpu_hours=failed
    )
