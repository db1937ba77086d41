"""Functions and constants that ffd no longer uses, kept for programs that were written for an earlier release.

`ffd._compat.moved.RENAMED` points their old names here. This module is loaded only when one of them is requested.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, get_args

from ffd._cli.output import Column
from ffd._cli.viewing import items
from ffd._simulate.live import quotas_of
from ffd._view import formatting, refs, terminal
from ffd._view.workflow_tracker import WorkflowTracker
from ffd.core._limits import Limits
from ffd.core._queue.groups import Lane, Shape
from ffd.core._quota.admission import check_gang, disabled_by
from ffd.core._quota.tenant_tree import Tenant
from ffd.core._resources import Amounts
from ffd.core._role_request import ask_of
from ffd.core._scheduler.fit.feasibility import unschedulable_reason
from ffd.core._scheduler.preemption import lends
from ffd.core._state.apply import State
from ffd.core._workflow.live import LiveTask, LiveWorkflow
from ffd.core._workflow.outputs import read_outputs
from ffd.core.commands import SetQuota
from ffd.core.model import TERMINAL, CauseKind, DurationEstimate
from ffd.core.pages import WorkflowPage
from ffd.core.spec import Task
from ffd.plugins._store.event_log import OUTDATED

CALL_MODULE = "ffd.sdk.call"
CAUSE_KINDS: frozenset[str] = frozenset(get_args(CauseKind))
CHECK_TTL_MS = 60_000
DEAD_PEER_OPTIONS = {"TCP_KEEPIDLE": 20, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 4, "TCP_USER_TIMEOUT": 60_000}
MAX_UNPRUNED_VICTIMS = 256
NO_ESTIMATES: dict[str, DurationEstimate] = {}
NO_IMAGES = "`image` is ignored: this daemon runs tasks as local processes"
PACKAGE_HOME = str(Path(__file__).parents[2])
SELF_REPLACING_EVENTS = tuple(prefix for prefix, replaced_by in OUTDATED if prefix == replaced_by)
TENANT_PATH = re.compile(r"[A-Za-z0-9][\w.-]*(/[A-Za-z0-9][\w.-]*)*", re.ASCII)
TENANT_PATH_CHARACTERS = 256
TOPOLOGY_KEYWORDS = ("any", "same-node", "nvlink", "same-rack")
UNSUPPORTED_FIELDS: tuple[str, ...] = ()  # the workflow file no longer has reserved fields


def is_within_nominal_quota(level: Tenant, asked: Amounts) -> bool:
    """Return whether the tenant `level` could allocate `asked` from its own (nominal) quotas, without borrowing.

    Return False if the tenant has no quota for any of the requested resources.
    """
    quotas = level.row.quotas
    limited = {resource: ask for resource, ask in asked.items() if resource in quotas}
    return bool(limited) and all(level.usage.get(r, 0) + ask <= quotas[r].nominal for r, ask in limited.items())


def finished_ratio(of: Mapping[str, int]) -> str:
    """Format the number of finished task instances out of the total, e.g. `3/5`. `of` maps states to counts."""
    return f"{sum(of.get(name, 0) for name in TERMINAL)}/{sum(of.values())}"


def looks_like_task_token(token: str) -> bool:
    """Return whether the token has the three dot-separated parts of a JWT."""
    return token.count(".") == 2


def say_cause(board: WorkflowTracker, page: WorkflowPage) -> None:
    """Print why a workflow failed. Print nothing if it succeeded."""
    if page.cause is not None and page.state != "succeeded":
        row = board.rows.get(page.cause.task)
        for line in formatting.cause_block(refs.Target(page.handle), page.cause, row.page if row else None):
            terminal.say(line)


def item_columns() -> list[Column]:
    """Return the columns of an item table, without those for fan-out values and outputs."""
    return items.columns(())


def typed_outputs(
    task: Task, pairs: Iterable[tuple[str, Any]], before: Mapping[str, Any], limits: Limits, *, is_text: bool = False
) -> dict[str, Any]:
    """Convert outputs to their declared types. Raise the error of the first output that is undeclared or invalid."""
    values, errors = read_outputs(task, pairs, before, limits, is_text=is_text)
    if errors:
        raise next(iter(errors.values()))
    return values


def lane_text(state: State, lane: Lane, live: LiveWorkflow, name: str) -> str:
    """Explain briefly why task `name`, which is first in its lane of the ready queue, is not starting."""
    task = live.dag.tasks[name]
    if disabled := disabled_by(live.tenant):
        return f"tenant {disabled.label} is disabled"
    if reason := unschedulable_reason(state, live.tenant, task):
        return f"will never run here: {reason}"
    if block := check_gang(state.tenancy, live.tenant, ask_of(task), task.gang.min_replicas or task.gang.replicas):
        return block.text()
    return "no room now" if state.capacity.version in (lane.kind.shape.blocked_at, lane.blocked_at) else "next cycle"


def task_counts(task: LiveTask) -> dict[str, int]:
    """Count a task's items by state. A task without items counts once, in its own state."""
    return dict(Counter(item.state for item in task.items)) or {task.row.state: 1}


def quota_of(state: State, text: str) -> SetQuota:
    """Parse one `TENANT:RESOURCE=AMOUNT` argument into a command."""
    return quotas_of(state, [text])[0]


def reclaiming_tenants(shape: Shape, tenant: Tenant) -> tuple[Tenant, ...]:
    """Return those of the tenant and its ancestors that have lent out quota that would cover a pending gang."""
    asked = shape.asked
    return tuple(level for level in tenant.chain() if lends(level, asked) and is_within_nominal_quota(level, asked))


def borrowing_siblings(due: tuple[Tenant, ...], asked: Amounts) -> frozenset[str]:
    """Return the paths of the siblings of the tenants in `due` that borrow one of the resources in `asked`."""
    return frozenset(
        sibling.path
        for lender in due
        for sibling in (lender.parent.children.values() if lender.parent else ())
        if sibling is not lender and any(sibling.above_nominal(name) for name in asked if name in lender.row.quotas)
    )


def is_reclaimable(due: tuple[Tenant, ...], shape: Shape, tenant: Tenant) -> bool:
    """Return whether `tenant` or one of its ancestors borrows from a tenant in `due` what a pending gang requests."""
    return not borrowing_siblings(due, shape.asked).isdisjoint(level.path for level in tenant.chain())


async def blame_late_starts(replica: Any, gang: Any, stopper: Any, pending_reason: Any) -> None:
    """Run `LateStarts.blame` for a single exit."""
    from ffd.plugins._runtime.kubernetes.lifecycle.late_starts import LateStarts  # slow import
    from ffd.plugins._runtime.kubernetes.manifest.pod_layout import ROLE

    await LateStarts(gang, replica.pod.metadata.labels.get(ROLE), stopper, pending_reason).blame(replica)


UNFINISHED_STATES = ("accepted", "running", "suspended")
WORKFLOW_COLUMNS = {"WORKFLOW": 17, "STATE": 12, "WHY": 20}  # title -> minimum width
