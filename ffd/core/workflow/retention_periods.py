"""Decide how long a workflow is kept after `ffd set RUN ttl=`, or after a retry or restart with an updated file.

Only the submitter or an admin may shorten a period. For anyone else, each outcome keeps the longer of its old and its
new period. Suppose that the submitter's file has `ttl: {success: never, failure: 7d}`, and that the run has failed:

    who         does                           success   failure
    teammate    retries with `ttl: 10d`        never     10d
    teammate    sets `ttl=30d`                 never     30d
    submitter   retries with `ttl: 1d`         30d       30d       the teammate's 30 days remain as a minimum
    submitter   sets `ttl=1d`                  1d        1d

A period of 0 stands for the daemon's retention period, which the command carries.
"""

from ffd.core.commands import Restart, Retry, SetTag, SetTtl
from ffd.core.model import TERMINAL, Periods
from ffd.core.spec import Spec
from ffd.core.spec_rules.scalars import NEVER_MS
from ffd.core.text import duration_text
from ffd.core.workflow.live import LiveWorkflow


def own_period_ms(live: LiveWorkflow, state: str) -> int:
    """Return how long to keep the workflow if it ends in `state`, or 0 if the daemon's retention period applies."""
    row = live.row
    if state == "succeeded":
        return row.periods.success_ms if row.periods else row.ttl_ms or live.dag.spec.ttl_success_ms
    return row.periods.failure_ms if row.periods else row.ttl_ms or live.dag.spec.ttl_failure_ms


def effective_ms(period_ms: int, default_ms: int) -> int:
    """Return the length of a period, where 0 selects the daemon's `default_ms`, and a default of 0 means forever."""
    return period_ms or default_ms or NEVER_MS


def after_extension(live: LiveWorkflow, command: SetTtl) -> Periods:
    """Return the periods after `ffd set RUN ttl=` by a user who may not shorten them."""
    earlier_minimum_ms = live.row.periods.minimum_ms if live.row.periods else 0
    requested = Periods(command.ttl_ms, command.ttl_ms)
    return _longer(_current(live), requested, command, max(command.ttl_ms, earlier_minimum_ms))


def after_last_tag(live: LiveWorkflow, command: SetTag, now_ms: int) -> tuple[int, Periods] | None:
    """Return the ttl and the periods with which the retention period of a run that has lost its last tag starts again.

    Moving a tag would otherwise delete the earlier model at once. Return None if no period is running.
    """
    row = live.row
    default_ms = command.success_ms if row.state == "succeeded" else command.failure_ms
    period_ms = effective_ms(own_period_ms(live, row.state), default_ms)
    if row.tags or row.state not in TERMINAL or period_ms >= NEVER_MS:
        return None
    ttl_ms = period_ms + max(0, now_ms - row.ended_at_ms)
    minimum_ms = row.periods.minimum_ms if row.periods else 0
    return ttl_ms, _longer(_current(live), Periods(ttl_ms, ttl_ms), command, minimum_ms)


def after_update(live: LiveWorkflow, updated: Spec, command: Retry | Restart) -> Periods | None:
    """Return the periods once `updated` replaces the workflow's file, or None if they need no adjustment."""
    row = live.row
    if _has_same_ttl(live, updated):  # For example, `ffd retry --code` sends the current file again.
        return row.periods
    written = _written(live, updated)
    minimum_ms = row.periods.minimum_ms if row.periods else 0
    if command.by != row.by and not command.is_admin:
        periods = _longer(_current(live), written, command, minimum_ms)
    elif minimum_ms:
        periods = _longer(written, Periods(minimum_ms, minimum_ms), command, minimum_ms)
    else:
        return None
    return None if periods == written else periods


def update_warnings(live: LiveWorkflow, updated: Spec, command: Retry | Restart) -> list[str]:
    """Say for which outcomes the file `updated` shortens the workflow's period, or would if the sender could."""
    if _has_same_ttl(live, updated):
        return []
    old = _current(live)
    written = _written(live, updated)
    new = after_update(live, updated, command) or written
    outcomes = (
        ("succeeds", old.success_ms, written.success_ms, new.success_ms, command.success_ms),
        ("fails", old.failure_ms, written.failure_ms, new.failure_ms, command.failure_ms),
    )
    shortened: list[str] = []
    is_overruled = False
    for outcome, old_ms, written_ms, new_ms, default_ms in outcomes:
        before_ms = effective_ms(old_ms, default_ms)
        after_ms = effective_ms(new_ms, default_ms)
        if after_ms < before_ms:
            shortened.append(f"{_text(after_ms)} instead of {_text(before_ms)} if it {outcome}")
        elif 0 < written_ms < before_ms and not live.row.ttl_ms:
            is_overruled = True
    if shortened:
        hint = f"to change that, use `ffd set {live.handle} ttl=`"
        return [f"with this file, {live.handle} is kept {', and '.join(shortened)}; {hint}"]
    if is_overruled:
        return [f"{live.handle} keeps its longer ttl; its submitter or an admin can shorten it with `ffd set`"]
    return []


def _has_same_ttl(live: LiveWorkflow, updated: Spec) -> bool:
    current = live.dag.spec
    return (updated.ttl_success_ms, updated.ttl_failure_ms) == (current.ttl_success_ms, current.ttl_failure_ms)


def _current(live: LiveWorkflow) -> Periods:
    return Periods(own_period_ms(live, "succeeded"), own_period_ms(live, "failed"))


def _written(live: LiveWorkflow, spec: Spec) -> Periods:
    """Return the periods of a workflow file, unless the submitter or an admin has overridden them with `ffd set`."""
    return Periods(live.row.ttl_ms or spec.ttl_success_ms, live.row.ttl_ms or spec.ttl_failure_ms)


def _longer(kept: Periods, other: Periods, command: SetTtl | SetTag | Retry | Restart, minimum_ms: int) -> Periods:
    """Choose the longer period for each outcome. A tie goes to `kept`."""
    success_ms = kept.success_ms
    if effective_ms(other.success_ms, command.success_ms) > effective_ms(success_ms, command.success_ms):
        success_ms = other.success_ms
    failure_ms = kept.failure_ms
    if effective_ms(other.failure_ms, command.failure_ms) > effective_ms(failure_ms, command.failure_ms):
        failure_ms = other.failure_ms
    return Periods(success_ms, failure_ms, minimum_ms)


def _text(period_ms: int) -> str:
    return "forever" if period_ms >= NEVER_MS else f"for {duration_text(period_ms)}"
