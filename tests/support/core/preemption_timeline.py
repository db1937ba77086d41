"""Quotas and timelines for the preemption tests."""

from ffd.core import events as ev
from ffd.core.commands import SetQuota
from ffd.testing.cluster import Cluster


def quota(tenant: str, nominal: int, borrow_max: int | None = None) -> SetQuota:
    """Build a command that sets a quota in whole GPUs."""
    borrow_millis = None if borrow_max is None else borrow_max * 1_000
    return SetQuota(tenant=tenant, changes={"gpus": {"nominal": nominal * 1_000, "borrow_max": borrow_millis}})


def timeline(cluster: Cluster) -> list[str]:
    """List admissions and preemptions as lines such as `5.200 project/task admitted`."""
    lines, projects = [], {event.workflow: event.project for event in cluster.of(ev.WorkflowAccepted)}
    for at_ms, event in cluster.event_log:
        if isinstance(event, ev.ItemAdmitted | ev.AttemptStopping):
            action = "admitted" if isinstance(event, ev.ItemAdmitted) else event.cause.kind
            lines.append(f"{at_ms / 1000:.3f} {projects[event.attempt.workflow]}/{event.attempt.task} {action}")
    return lines
