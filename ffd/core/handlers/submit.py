"""Submit: a new workflow enters. Checks keys and limits, gives the number and the handle.

Called by `core.step` for the Submit command. What follows (opening the first tasks) is `finish`.
"""

from __future__ import annotations

from itertools import islice

from ffd.core.commands import Accepted, Submit
from ffd.core.events import KeyRemembered, SpecAdded, WorkflowAccepted, WorkflowStarted
from ffd.core.handlers.preconditions import key_scope, refuse_by_tenant, refuse_if_full, refuse_reuse
from ffd.core.handlers.step_context import StepContext
from ffd.core.quota.admission import permanent_quota_block
from ffd.core.scheduler.feasibility import never_fits
from ffd.core.spec import Resources
from ffd.core.state.apply import State
from ffd.core.text import some
from ffd.core.workflow.dag import Dag
from ffd.errors import Refusal

NOTHING = Resources()
WARNINGS_COUNT = 20  # different requests that are looked at


def submit(work: StepContext, command: Submit) -> None:
    """Answer: Accepted, or a Refusal (conflict, limit) that changed nothing."""
    state, spec = work.state, command.spec
    scope = key_scope(command)
    if scope in state.keys:
        work.answer(_answer_again(state, command, scope))
        return
    refusal = _refuse(state, command)
    if refusal is not None:
        work.answer(refusal)
        return
    state.draft = command.draft
    if command.spec_digest not in state.dags:
        work.emit(SpecAdded(command.spec_digest, spec))
    dag = state.dags[command.spec_digest]
    workflow = state.next_workflow
    number = max(state.numbers.get(f"{command.project}/{spec.name}", 0) + 1, state.first_number)
    priority = spec.priority if command.priority is None else command.priority
    work.emit(
        WorkflowAccepted(
            workflow,
            spec.name,
            number,
            command.project,
            command.spec_digest,
            command.params,
            priority,
            command.by,
            command.base_dir,
            {**spec.labels, **command.labels},
            command.no_cache,
            command.file_digests,
        )
    )
    state.draft = None
    if scope:
        work.emit(KeyRemembered(scope, command.payload_digest, workflow))
    work.emit(WorkflowStarted(workflow))
    work.answer(
        Accepted(workflow, f"{spec.name}.{number}", command.project, warnings=_warnings(state, dag, command.project))
    )


def _warnings(state: State, dag: Dag, project: str) -> tuple[str, ...]:
    """Tasks that no node set of the cluster could ever take, or that no quota allows, as they are now; one for
    each request, bounded."""
    tenant, found = state.tenancy.tenant(project), []
    for ask, gang, tasks in islice(dag.requests(), WARNINGS_COUNT) if state.nodes else ():
        if gang.replicas == 1 and ask == NOTHING and not tenant.has_quota:
            continue
        block = permanent_quota_block(state.tenancy, tenant, ask, gang.min_replicas or gang.replicas)
        reason = block.text() if block else never_fits(state, tasks[0])
        if reason:
            names = some([task.name for task in tasks])
            found.append(f"task{'s' if len(tasks) > 1 else ''} {names} will never run here: {reason}")
    return tuple(found)


def _answer_again(state: State, command: Submit, scope: str) -> Accepted | Refusal:
    conflict = refuse_reuse(state, command, scope)
    if conflict is not None:
        return conflict
    _, workflow = state.keys[scope]
    live = state.workflows.get(workflow)
    handle = live.row.handle if live else ""  # ended meanwhile: the shell looks the handle up by its number
    return Accepted(workflow, handle, command.project, duplicate=True)


def _refuse(state: State, command: Submit) -> Refusal | None:
    if command.priority is not None and not 0 <= command.priority <= 1000:
        return Refusal(f"priority is {command.priority}, expected 0 to 1000", field="priority")
    full = refuse_if_full(state, len(command.spec.tasks) + len(command.spec.finally_tasks))
    return full or refuse_by_tenant(state, command.project)
