"""Public events: what the events of the core look like to other programs. One table, `FORMS`, says it all.

An internal event may be renamed, split or given other fields at any time; what is published here keeps its names and
meanings for as long as VERSION stays. So the table names each public field by hand:

    ItemAdmitted(AttemptId(7, "train", 0, 1), (Place("n1", (0, 1)),))
    -> {"version": 1, "id": "12.3", "type": "attempt.admitted", "workflow": "llm.4", "task": "train", "item": 0,
        "attempt": 1, "data": {"places": [{"node": "n1", "gpus": [0, 1]}]}, ...}

Add types and fields freely. To remove or change one, add a version and go on making the old one. Called by the daemon's
publisher; `docs/reference/events.md` is generated from the tables. Never here: who may see an event (`api.access`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, NamedTuple

from ffd.core import events as ev
from ffd.core.event_text import event_text, warning_text
from ffd.core.model import Cause, Origin, Place, Quota
from ffd.core.pages import PublicEvent
from ffd.core.resources import in_units

VERSION = 1
Read = Callable[[Any], Any]


class Form(NamedTuple):
    """How one kind of event is published. `data`: each public field, and how it is read from the event."""

    type: str
    meaning: str
    data: Mapping[str, Read]


def public_event(
    number: int, index: int, at_ms: int, event: ev.AnyEvent, project: str = "", handle: str = ""
) -> PublicEvent | None:
    """Event `index` of commit `number`, of a workflow of this project and handle. None: only the daemon needs it."""
    form = FORMS[type(event)]
    if form is None:
        return None
    subject = ev.subject_of(event)
    values = {name: read(event) for name, read in form.data.items()}
    return PublicEvent(
        version=VERSION,
        id=f"{number}.{index}",
        at_ms=at_ms,
        type=form.type,
        project=project,
        workflow=handle,
        workflow_id=subject.workflow,
        task=subject.task,
        item=subject.item if subject.item >= 0 else None,
        attempt=subject.attempt,
        text=event_text(event),
        data={name: value for name, value in values.items() if value is not None},
    )


# -------------------------------------------------------------------------------------------------- values with parts


def _cause(cause: Cause | None) -> dict[str, Any] | None:
    """What is not known is left out."""
    if cause is None:
        return None
    fields: dict[str, Any] = {"kind": cause.kind}
    for name, value, unknown in (
        ("message", cause.message, ""),
        ("rank", cause.rank, -1),
        ("exit_code", cause.exit_code, -1),
        ("signal", cause.signal, 0),
        ("tail", cause.tail, ""),
        ("task", cause.task, ""),
        ("item", cause.item, -1),
        ("attempt", cause.attempt, 0),
        ("node", cause.node, ""),
    ):
        if value != unknown:
            fields[name] = value
    return fields


def _warning(event: ev.OutputsSet | ev.AttemptEnded) -> str | None:
    return warning_text(event.warnings) or None


def _place(place: Place) -> dict[str, Any]:
    found: dict[str, Any] = {"node": place.node}
    if place.gpus:
        found["gpus"] = place.gpus
        if place.gpu_millis != 1000:
            found["gpu_share"] = place.gpu_millis / 1000
    if place.mig:
        found["mig_slices"] = place.mig
    return found


def _origin(origin: Origin) -> dict[str, Any]:
    found = {"ref": origin.ref, "workflow_id": origin.workflow, "task": origin.task, "item": origin.item}
    found |= {"attempt": origin.attempt, "ended_at_ms": origin.ended_at_ms}
    return {name: value for name, value in found.items() if value != -1}


def _quota(event: ev.QuotaChanged) -> dict[str, float] | None:
    quota: Quota | None = event.quota
    if quota is None:
        return None
    bounds = {"nominal": quota.nominal, "borrow_max": quota.borrow_max, "lend_max": quota.lend_max}
    return {name: in_units(event.resource, amount) for name, amount in bounds.items() if amount is not None}


# ------------------------------------------------------------------------------------------------------------ tables


def _form(type: str, meaning: str, *same: str, **others: str | Read) -> Form:
    """`same`: fields that have the same name inside; `others`: public name = name inside, or how it is read."""
    reads = {name: attrgetter(name) for name in same}
    return Form(
        type, meaning, reads | {name: attrgetter(one) if isinstance(one, str) else one for name, one in others.items()}
    )


_CAUSE: Read = lambda event: _cause(event.cause)  # noqa: E731

FORMS: Mapping[type, Form | None] = {
    ev.WorkflowAccepted: _form(
        "workflow.accepted", "It is stored and will run.", "by", "priority", "params", "labels"
    ),
    ev.WorkflowStarted: _form("workflow.started", "Its first tasks may start."),
    ev.WorkflowSuspended: _form("workflow.suspended", "It starts nothing new; running tasks continue.", "by"),
    ev.WorkflowResumed: _form("workflow.resumed", "It may start tasks again.", "by"),
    ev.WorkflowDoomed: _form(
        "workflow.ending", "It will end in `state`: what runs because of a failure still starts, and finally tasks.",
        "by", "skip_finally", state="verdict", cause=_CAUSE,
    ),
    ev.WorkflowFinalizing: _form(
        "workflow.finalizing", "Its main tasks have ended in `state`; its finally tasks begin.", "state", cause=_CAUSE
    ),
    ev.WorkflowEnded: _form("workflow.ended", "It has ended in `state`.", "state", cause=_CAUSE),
    ev.WorkflowReopened: _form(
        "workflow.retried", "A user runs again what went wrong and all behind it, perhaps with a mended document.",
        "by", "round", is_mended=lambda event: bool(event.mended), tasks="waiting",
        items=lambda event: [{"task": task, "item": item} for task, item in event.items], large_tasks="later",
    ),
    ev.PriorityChanged: _form("workflow.priority", "It has another priority.", "by", "priority"),
    ev.ApprovalAsked: _form(
        "task.unapproved", "All it needs has ended: it waits for one of `approvers` to approve it.", "approvers"
    ),
    ev.TaskApproved: _form(
        "task.approved", "A person lets it start.", "by", reason=lambda event: event.reason or None
    ),
    ev.TaskOpened: _form("task.opened", "What it needs has ended: its items are ready to run.", "item_count"),
    ev.TaskEnded: _form("task.ended", "All its items have ended, or it never opened.", "state", cause=_CAUSE),
    ev.ItemReady: _form("item.ready", "It may run again: after a pause, or at once when it was preempted or retried."),
    ev.ItemQueued: _form("item.queued", "`max_parallel` holds it back no longer: it waits for room."),
    ev.ItemBackedOff: _form(
        "item.backoff", "Its attempt failed; another follows after a pause.", "retry_at_ms", is_infra="infra"
    ),
    ev.ItemEnded: _form(
        "item.ended", "It has ended in `state`, unless a user retries; with `origin` without running.", "state",
        cause=_CAUSE, outputs=lambda event: event.result and event.result.outputs,
        origin=lambda event: event.result and _origin(event.result.origin),
    ),
    ev.ItemAdmitted: _form(
        "attempt.admitted", "It holds its places: quota, nodes and GPUs.",
        places=lambda event: [_place(place) for place in event.places],
    ),
    ev.AttemptLaunching: _form("attempt.launching", "The runtime starts it."),
    ev.ReplicaStarted: _form("replica.started", "One replica of a gang runs, others not yet.", "rank"),
    ev.AttemptRunning: _form("attempt.running", "All its replicas run."),
    ev.ReplicaMoved: _form(
        "replica.moved", "The cluster chose another node for it.", "rank", place=lambda event: _place(event.place)
    ),
    ev.ReplicaEnded: _form("replica.ended", "One replica of a gang has ended, others may run.", "rank", "exit_code"),
    ev.AttemptStopping: _form("attempt.stopping", "It is being stopped.", "grace_ms", cause=_CAUSE),
    ev.OutputsSet: _form("attempt.outputs", "It set outputs.", "outputs", warning=_warning),
    ev.CheckpointSaved: _form("attempt.checkpoint", "It saved a checkpoint.", checkpoint="value"),
    ev.AttemptEnded: _form(
        "attempt.ended", "All its replicas have ended; its places are free.", "outputs", state="outcome", cause=_CAUSE,
        warning=_warning,
        metrics=lambda event: event.metrics or None,
    ),
    ev.NodesChanged: _form("nodes.changed", "The inventory changed.", node_count=lambda event: len(event.nodes)),
    ev.NodesUpdated: _form(
        "nodes.updated", "Some nodes came, changed or went; the others are as they were.",
        nodes=lambda event: [node.name for node in event.nodes], gone="removed",
    ),
    ev.NodeCordoned: _form(
        "node.cordoned", "An administrator closed it for new work.", "node", "by", reason="why", is_draining="draining"
    ),
    ev.NodeUncordoned: _form("node.uncordoned", "An administrator opened it for work.", "node", "by"),
    ev.NodeFailed: _form("node.failed", "An attempt ended because of this node.", "node", kind="kind"),
    ev.NodeQuarantined: _form(
        "node.quarantined", "It failed too often and gets no new work for a while.", "node", "until_at_ms", reason="why"
    ),
    ev.NodeOnProbation: _form("node.probation", "It gets work again; the next attempt there decides.", "node"),
    ev.NodeProven: _form("node.proven", "An attempt succeeded there: its failures are forgotten.", "node"),
    ev.TenantChanged: _form(
        "tenant.changed", "It was declared, or has other settings.", "tenant", "by",
        weight=lambda event: event.weight_millis / 1000, is_enabled="enabled",
    ),
    ev.TenantMoved: _form("tenant.moved", "It is charged to another parent.", "tenant", "parent", "by"),
    ev.TenantRemoved: _form("tenant.removed", "Nothing is declared of it any more.", "tenant", "by"),
    ev.QuotaChanged: _form(
        "tenant.quota", "Its quota of one resource changed; without `quota` it has none.", "tenant", "resource", "by",
        quota=_quota,
    ),
    ev.NumbersSkipped: _form(
        "log.truncated", "The store may have lost its last commits; later workflows have higher numbers.",
    ),
    ev.SpecAdded: None,
    ev.KeyRemembered: None,
    ev.ResultKept: None,
    ev.InputsRead: None,
    ev.WorkflowForgotten: None,
    ev.UsageNoted: None,
}  # fmt: skip

FIELDS: Mapping[str, str] = {
    "approvers": "who may approve it, as the document has it: `user:NAME`, `group:NAME`; administrators may, too",
    "by": "who asked for it; empty when nobody did",
    "cause": "why, as an object: `kind`, and as far as known `message`, `rank`, `exit_code`, `signal`, `tail` (the last"
    " lines of the log), and the `task`, `item`, `attempt` and `node` where it happened",
    "checkpoint": "what the task saved",
    "exit_code": "128+n for signal n; -1 when it is not known",
    "gone": "names of the nodes that went",
    "grace_ms": "how long it may take to stop",
    "is_draining": "running tasks are stopped, too",
    "is_enabled": "false: it admits nothing new",
    "is_infra": "the infrastructure failed, not the task: it does not count as one of its retries",
    "is_mended": "it goes on with another document",
    "item_count": "number of items",
    "items": "items of fan-outs that run again: objects with `task` and `item`",
    "kind": "what failed, as in `cause`",
    "labels": "labels of the workflow",
    "large_tasks": "tasks with so many items that `items` does not name them: each that runs again has an `item.ready`",
    "metrics": "the progress and metrics that the task reported last, by name",
    "node": "name of the node",
    "node_count": "number of nodes now",
    "nodes": "names of the nodes that came or changed",
    "origin": "whose result it has: `ref`, as commands take it, `workflow_id`, `task`, `item` of a fan-out, `attempt`,"
    " `ended_at_ms`",
    "outputs": "outputs by name",
    "params": "parameters by name",
    "parent": "the tenant it is charged to now",
    "place": "where the replica is: `node`, and its GPUs as in `places`",
    "places": "one object for each replica, by rank: `node`, the indices of its `gpus`, `gpu_share` when it has part of"
    " one, `mig_slices`",
    "priority": "0 to 1000; higher runs first",
    "quota": "`nominal`, `borrow_max`, `lend_max`: GPUs and CPUs with fractions, memory and storage in bytes",
    "rank": "which replica, from 0",
    "reason": "why, in words",
    "resource": "name of the resource",
    "retry_at_ms": "when it may run again",
    "round": "1, and one more with each retry by a user",
    "skip_finally": "its finally tasks do not run either",
    "state": "succeeded, failed, cancelled, or (of a task) skipped",
    "tasks": "tasks that start over",
    "tenant": "path of the tenant; empty for the root",
    "until_at_ms": "when it gets work again",
    "weight": "its weight among its siblings",
    "warning": "what is odd about the outputs, though the task succeeded",
}
