"""Apply a project's maximum priority and run time to its workflows. `core.quota.tenant_rules` computes the limits."""

from collections.abc import Iterator

from ffd.core.events import PriorityChanged
from ffd.core.handlers.step_context import StepContext
from ffd.core.quota.tenant_rules import max_priority, max_run_ms
from ffd.core.quota.tenant_tree import Tenant
from ffd.core.text import duration_text, some
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveWorkflow


def cap_priority(context: StepContext, live: LiveWorkflow, by: str = "") -> None:
    """Lower an unfinished workflow's priority to its project's maximum. `by` is the user who caused this."""
    limit = max_priority(live.tenant)
    if live.row.priority > limit:
        context.emit(PriorityChanged(live.row.id, limit, by))


def rule_warnings(tenant: Tenant, dag: Dag, priority: int) -> Iterator[str]:
    """Yield a warning for each of the tenant's limits that overrides what a new workflow asks for."""
    if priority > max_priority(tenant):
        yield f"the priority was lowered from {priority} to the project's maximum of {max_priority(tenant)}"
    limit_ms = max_run_ms(tenant)
    if not limit_ms:
        return
    longer = [name for name, task in dag.tasks.items() if task.timeouts.run_ms > limit_ms]
    if longer:
        yield f"the project's maximum run time of {duration_text(limit_ms)} overrides the timeout of {some(longer)}"
