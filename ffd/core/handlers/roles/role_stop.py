"""Stop the services of a task with `checkpoint` last, because the other roles may need them to save their state.

    0 s    the task is preempted, with a grace period of 60 s    stop the trainers, and spare the services
    20 s   the last trainer has saved its checkpoint and exits   stop the services, with the remaining 40 s

The runtime kills the trainers when the grace period ends, so the second stop always follows.
"""

from ffd.core import effects
from ffd.core.handlers.roles.role_exits import have_exited
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Attempt, AttemptId, Item
from ffd.core.spec import Gang, Task


def spared_ranks(task: Task, attempt: Attempt) -> tuple[int, ...]:
    """Return the ranks of the services that must keep running although their attempt is stopping."""
    if not _stops_services_last(task, attempt):
        return ()
    gang = task.gang
    if _have_clients_exited(gang, attempt):
        return ()
    return tuple(rank for role in gang.roles if role.is_service for rank in gang.ranks_of(role.name))


def _have_clients_exited(gang: Gang, attempt: Attempt) -> bool:
    return have_exited([gang.ranks_of(role.name) for role in gang.roles if not role.is_service], attempt)


def stop_spared_services(
    context: StepContext, attempt_id: AttemptId, task: Task, item: Item, attempt: Attempt, exited_rank: int
) -> None:
    """Stop the services of a stopping attempt if `exited_rank` was the last replica that could need them.

    The services get what is left of the grace period, which began at `item.since_at_ms`.
    """
    role = task.gang.role_of(exited_rank)
    if role is None or role.is_service:
        return
    cause = attempt.stop_cause
    if cause is None or not _stops_services_last(task, attempt):
        return  # No services were spared.
    if not _have_clients_exited(task.gang, attempt):
        return  # Other replicas still need the services.

    elapsed_ms = max(0, context.now_ms - item.since_at_ms)
    grace_ms = max(0, attempt.stop_grace_ms - elapsed_ms)
    project = context.state.workflows[attempt_id.workflow].row.project
    context.effect(effects.Stop(attempt_id, len(attempt.places), grace_ms, cause.kind, project))


def _stops_services_last(task: Task, attempt: Attempt) -> bool:
    """Return whether the attempt has services, and other programs that are getting time to save a checkpoint."""
    cause = attempt.stop_cause
    if cause is None or cause.kind == "leader-done":
        return False  # The attempt is not stopping, or its programs have already succeeded.
    if task.checkpoint is None:
        return False
    has_services = any(role.is_service for role in task.gang.roles)
    return has_services and attempt.running_at_ms > 0 and attempt.stop_grace_ms > 0
