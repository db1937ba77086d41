"""The start timeout of a gang with roles: how long it is, and which replica caused it to expire.

A service is a gang role that serves the other roles. It can have a probe (`ready`), which checks a port. A replica with
a probe counts as started only when the probe passes.
"""

from __future__ import annotations

from msgspec.structs import replace

from ffd.core._text import duration_text
from ffd.core.model import Attempt, Cause
from ffd.core.spec import Task


def start_timeout_ms(task: Task, attempt: Attempt) -> int:
    """Return how long an attempt may take to start all of its replicas, or 0 for no limit.

    This is normally `timeout.start`. A service already runs while other replicas are starting, so a gang with services
    gets at most the project's maximum run time.
    """
    own_ms = task.timeouts.start_ms
    if attempt.max_run_ms and any(role.is_service for role in task.gang.roles):
        return min(own_ms or attempt.max_run_ms, attempt.max_run_ms)
    return own_ms


def start_timeout_cause(task: Task, attempt: Attempt) -> Cause:
    """Return the cause for an attempt in which some replicas have not reported that they are ready.

    A service that never passes its probe is usually the task's own fault. Its cause is therefore `timeout`, which is
    not retried as an infrastructure failure, unless a replica without a probe is late too.
    """
    reported_ranks = {*attempt.started, *attempt.exited}
    late = []
    for role in task.gang.roles:
        for index, rank in enumerate(task.gang.ranks_of(role.name)):
            if rank not in reported_ranks:
                late.append((role.name, index, rank, task.role_programs[role.name].ready))
    name, index, rank, probe = min(late, key=lambda each: each[-1] is not None)  # Prefer a replica without a probe.
    replica = f"replica {index} of gang role {name}"
    if len(late) > 1:
        replica += f" (and {len(late) - 1} more)"
    within = _within_text(task, attempt)
    if probe is None:
        return Cause("launch", f"{replica} did not start {within}")
    return Cause("timeout", f"{replica} was not ready on port {probe.port} {within}", rank)


def with_unready_log(attempt: Attempt, rank: int, cause: Cause | None, tail: str) -> Cause | None:
    """Return the failure to record for the exited replica `rank`, given its own failure `cause`, if any.

    If the start timeout blamed this replica's probe, return the timeout's cause with `tail`, the end of the replica's
    log. Otherwise return `cause`. A failure more specific than `error`, such as `oom`, is always kept.
    """
    stop = attempt.stop_cause
    if stop is None or stop.kind != "timeout" or stop.rank != rank:
        return cause
    if attempt.running_at_ms:
        return cause  # All replicas had started, so this was not the start timeout.
    if cause is None or cause.kind == "error":
        return replace(stop, tail=tail)
    return cause


def unstarted_cause(task: Task, attempt: Attempt, rank: int) -> Cause | None:
    """Return a `launch` failure for a replica that never started, if the start timeout blamed a probe, or else None.

    When the timeout expires, a service that fails its probe looks like a service that has not started, for example
    because its image is still being pulled. ffd learns the difference only when it stops the replica.
    """
    role = task.gang.role_of(rank)
    stop = attempt.stop_cause
    if role is None:
        return None
    if stop is None or stop.kind != "timeout":
        return None
    if attempt.running_at_ms:
        return None  # All replicas had started, so this was not the start timeout.
    replica = f"replica {rank - task.gang.ranks_of(role.name).start} of gang role {role.name}"
    return Cause("launch", f"{replica} did not start {_within_text(task, attempt)}")


def _within_text(task: Task, attempt: Attempt) -> str:
    """Describe the start timeout and the setting that it comes from, for an error message."""
    timeout_ms = start_timeout_ms(task, attempt)
    setting = "`timeout.start`" if timeout_ms == task.timeouts.start_ms else "the project's maximum run time"
    return f"within {duration_text(timeout_ms)} ({setting})"
