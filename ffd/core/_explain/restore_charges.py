"""Explain what a restore costs the budgets.

An attempt that ran during a backup ends only when a daemon has loaded that backup, so it is charged for the whole gap.
When it really ended is lost with the later commits, so the credit is an administrator's decision.
"""

from __future__ import annotations

from collections.abc import Collection

from ffd.core._quota.accounting import HOUR_MS, gpu_millis_by_model
from ffd.core._state.apply import State
from ffd.core._state.gpu_time import budget_uses
from ffd.core.model import AttemptId


def gap_warnings(state: State, now_ms: int, backup_at_ms: int = 0, surviving: Collection[AttemptId] = ()) -> list[str]:
    """Name each budget that pays for the time since the backup, with the command that credits it.

    `backup_at_ms` is 0 if it is unknown. The `surviving` attempts still run, so their charge is right.
    """
    gpu_millis: dict[str, int] = {}
    for attempt, running, live in state.active_attempts():
        if attempt not in surviving and (running.first_started_at_ms or running.running_at_ms):
            held = sum(gpu_millis_by_model(live.spec_of(attempt.task, attempt.item), running).values())
            for level in live.tenant.chain():
                gpu_millis[level.path] = gpu_millis.get(level.path, 0) + held

    warnings = []
    for use in budget_uses(state, now_ms):
        rate = gpu_millis.get(use.tenant.path, 0)
        if not rate:
            continue
        charge = f"{rate / 1_000:.12g} GPU-hours for each hour from the backup to the daemon's start"
        credit = "HOURS"
        if backup_at_ms:
            charged = rate * max(0, now_ms - max(backup_at_ms, use.since_at_ms)) // HOUR_MS
            charge += f" ({charged / 1_000:.12g} so far)"
            credit = f"{(use.extra_millis + charged) / 1_000:.12g}"
        warnings.append(
            f"tenant {use.tenant.label} had tasks running in the backup, so its budget is charged {charge}; "
            f"to credit them, run `ffd quota set {use.tenant.label} {use.resource}.extra={credit}`"
        )
    return warnings
