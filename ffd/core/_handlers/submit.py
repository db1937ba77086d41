"""Handle the `Submit` command: check the idempotency key and limits, then assign a workflow ID and run number.

`completion.start_workflow` then starts the first tasks.
"""

from __future__ import annotations

from itertools import islice

from ffd.core._handlers.preconditions import (
    key_scope,
    refuse_by_tenant,
    refuse_if_full,
    refuse_if_too_many_tenants,
    refuse_reuse,
)
from ffd.core._handlers.project_limits import rule_warnings
from ffd.core._handlers.run_numbers import next_number
from ffd.core._handlers.step_context import StepContext
from ffd.core._quota.admission import permanent_quota_block
from ffd.core._quota.tenant_rules import max_priority, nearest, user_tenant
from ffd.core._role_request import gang_ask
from ffd.core._scheduler.fit.feasibility import infeasible_reason, refuse_roles
from ffd.core._state.apply import State
from ffd.core._text import some
from ffd.core._workflow.dag import Dag
from ffd.core.commands import Accepted, Submit
from ffd.core.events import KeyRemembered, SpecAdded, WorkflowAccepted, WorkflowStarted
from ffd.core.spec import WHOLE_MILLIS, Resources, Task
from ffd.errors import Refusal

NOTHING = Resources()
WARNINGS_COUNT = 20  # maximum number of distinct resource requests checked for feasibility


def submit(work: StepContext, command: Submit) -> None:
    """Create a workflow and respond with `Accepted`, or respond with a `Refusal` and change nothing.

    If the command repeats an earlier submission's idempotency key, respond with the earlier workflow instead.
    """
    state = work.state
    spec = command.spec
    scope = key_scope(command)  # identifies the idempotency key; empty if the command has none
    if scope in state.keys:
        work.answer(_duplicate_response(state, command, scope))
        return
    refusal = _first_refusal(state, command)
    if refusal is not None:
        work.answer(refusal)
        return
    number = next_number(state, command)
    if isinstance(number, Refusal):
        work.answer(number)
        return
    state.prebuilt = command.draft  # data built in advance, so that the next events are quicker to apply
    if command.spec_digest not in state.dags:  # Workflows with the same definition share one stored copy.
        work.emit(SpecAdded(command.spec_digest, spec))
    dag = state.dags[command.spec_digest]
    workflow = state.next_workflow
    requested_priority = spec.priority if command.priority is None else command.priority
    tenant = nearest(state.tenancy, command.project)  # for a new project, its closest existing ancestor
    priority = min(requested_priority, max_priority(tenant))
    work.emit(
        WorkflowAccepted(
            workflow=workflow,
            name=spec.name,
            number=number,
            project=command.project,
            spec=command.spec_digest,
            params=command.params,
            priority=priority,
            by=command.by,
            base_dir=command.base_dir,
            labels={**spec.labels, **command.labels},
            no_cache=command.no_cache,
            file_digests=command.file_digests,
            given=command.given,
            user_tenant=user_tenant(state.tenancy, command.project, command.by),
            code=command.code,
            code_commit=command.code_commit,
            scheduled_at=command.scheduled_at,
        )
    )
    state.prebuilt = None
    if scope:
        work.emit(KeyRemembered(scope, command.payload_digest, workflow, state.key_slot_for(scope)))
    work.emit(WorkflowStarted(workflow))
    warnings = (*rule_warnings(tenant, dag, requested_priority), *_fit_warnings(state, dag, command.project))
    work.answer(Accepted(workflow, f"{spec.name}.{number}", command.project, warnings=warnings))


def check_fit(state: State, command: Submit) -> None:
    """Raise the `Refusal` that `submit` would give if a task's gang roles can never fit the cluster.

    The API calls this in advance, because a dry run or a new schedule never reaches `submit`.
    Skip the check if the idempotency key is already known, because `submit` then creates no workflow.
    """
    if key_scope(command) in state.keys:
        return
    if refusal := refuse_roles(state, command.spec):
        raise refusal


def _fit_warnings(state: State, dag: Dag, project: str) -> tuple[str, ...]:
    """Return warnings about tasks that can never run with the current nodes and quotas.

    Also warn about a task that needs GPUs whose memory is filled by programs outside ffd.

    Tasks with the same resource request share one warning. At most `WARNINGS_COUNT` distinct resource requests are
    checked.
    """
    tenant = state.tenancy.tenant(project)
    warnings = []
    for ask, gang, tasks in islice(dag.requests(), WARNINGS_COUNT):
        if gang.replicas == 1 and ask == NOTHING and not tenant.has_quota:
            continue  # One replica that requests no resources can run anywhere.
        quota = permanent_quota_block(state.tenancy, tenant, gang_ask(ask, gang), gang.min_replicas or gang.replicas)
        reason = ""
        if quota:
            reason = quota.text()
        elif state.nodes:
            reason = infeasible_reason(state, tasks[0])
        if reason:
            names = some([task.name for task in tasks])
            noun = "tasks" if len(tasks) > 1 else "task"
            warnings.append(f"{noun} {names} will never run here: {reason}")
        elif _needs_filled_gpus(state, tasks[0]):
            warnings.append(f"task {tasks[0].name} needs GPUs that other programs fill, so it may run out of memory")
    return tuple(warnings)


def _needs_filled_gpus(state: State, task: Task) -> bool:
    """Return whether the task can only run by using GPUs whose memory programs outside ffd have filled.

    Compare the gang at its smallest size with all other GPUs, busy or idle. Amounts are in thousandths of a GPU
    (millis).
    """
    if not state.capacity.filled:
        return False
    gang = task.gang
    needed_millis = (gang.min_replicas or gang.replicas) * task.resources.held_gpu_millis
    if gang.roles:
        needed_millis = sum(role.replicas * role.resources.held_gpu_millis for role in gang.roles)
    unfilled_count = sum(node.gpu_count - len(node.filled_gpus) for node in state.nodes)
    return task.resources.gpu_count > 0 and needed_millis > unfilled_count * WHOLE_MILLIS


def _duplicate_response(state: State, command: Submit, scope: str) -> Accepted | Refusal:
    """Return the workflow that the idempotency key `scope` created, or a refusal if the key was for another request."""
    conflict = refuse_reuse(state, command, scope)
    if conflict is not None:
        return conflict
    _, workflow = state.keys[scope]
    live = state.workflows.get(workflow)
    handle = live.row.handle if live else ""  # if the workflow has ended, the daemon looks up the handle by ID
    return Accepted(workflow, handle, command.project, duplicate=True)


def _first_refusal(state: State, command: Submit) -> Refusal | None:
    """Check a submission's priority, the daemon's limits, the tenant and the gang roles. Return the first refusal."""
    if command.priority is not None and not 0 <= command.priority <= 1000:
        return Refusal(f"priority must be from 0 to 1000, got {command.priority}", field="priority")
    full = refuse_if_full(state, len(command.spec.tasks) + len(command.spec.finally_tasks), command.project)
    charged_tenant = user_tenant(state.tenancy, command.project, command.by)
    refusal = full or refuse_by_tenant(state, command.project) or refuse_if_too_many_tenants(state, charged_tenant)
    return refusal or refuse_roles(state, command.spec)
