"""Tell the sender of a command which running tasks the command has caused to be preempted.

Each preemption also becomes an event of the workflow that gains by it. `ffd run` can thus show the preemptions that the
workflow's tasks cause after the command has been answered.

The scheduler runs after the commands of a step have been answered, so the step amends those responses at its end:

    ffd set next priority=600    preempted train.1/main to make room for next.1
    ffd set train priority=100   the same, because the command's workflow is the victim

`announce` records each preemption, and `add_to_answers` amends the responses.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from ffd.core.commands import Accepted, Done
from ffd.core.events import PreemptionCaused
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import AttemptId
from ffd.core.scheduler.pending_item import label
from ffd.core.text import counted, some
from ffd.core.workflow.live import LiveWorkflow

Preemption = tuple[LiveWorkflow, LiveWorkflow, AttemptId]  # the preemptor's workflow, the victim's, and the victim


def announce(context: StepContext, preemptor: AttemptId, victims: Sequence[AttemptId]) -> None:
    """Record that `victims` are about to be stopped for the pending attempt `preemptor`."""
    workflows = context.state.workflows
    preemptions = [(workflows[preemptor.workflow], workflows[victim.workflow], victim) for victim in victims]
    context.preemptions += preemptions
    for notice in _notices(preemptions, preemptor.workflow):
        context.emit(PreemptionCaused(preemptor.workflow, preemptor.task, notice))


def add_to_answers(context: StepContext) -> None:
    """Add the step's preemptions to each response whose workflow caused or suffered one."""
    for position, (index, answer) in enumerate(context.answers):
        if isinstance(answer, Accepted) and not answer.duplicate:
            warnings = answer.warnings + _notices(context.preemptions, answer.workflow)
            context.answers[position] = (index, replace(answer, warnings=warnings))
        elif isinstance(answer, Done) and not answer.duplicate:
            context.answers[position] = (
                index,
                replace(answer, preemptions=_notices(context.preemptions, answer.workflow)),
            )


def _notices(preemptions: list[Preemption], workflow: int) -> tuple[str, ...]:
    """Describe the preemptions that involve a workflow. Name nothing in other projects (invariant S23)."""
    victims_by_preemptor: dict[str, list[str]] = {}
    foreign_counts: dict[str, int] = {}
    for preemptor, victim_workflow, victim in preemptions:
        if workflow not in (preemptor.row.id, victim.workflow):
            continue
        if preemptor.row.project == victim_workflow.row.project:
            victims_by_preemptor.setdefault(preemptor.handle, []).append(_name(victim_workflow, victim))
        elif workflow == preemptor.row.id:
            foreign_counts[preemptor.handle] = foreign_counts.get(preemptor.handle, 0) + 1

    notices: list[str] = []
    for handle, victims in victims_by_preemptor.items():
        notices.append(f"preempted {some(victims)} to make room for {handle}")
    for handle, count in foreign_counts.items():
        notices.append(f"preempted {counted(count, 'gang')} outside this project to make room for {handle}")
    return tuple(notices)


def _name(live: LiveWorkflow, attempt: AttemptId) -> str:
    name = label(live, attempt.task, attempt.item)
    if live.dag.tasks[attempt.task].checkpoint is None:
        return f"{name} (no `checkpoint`)"
    return name
