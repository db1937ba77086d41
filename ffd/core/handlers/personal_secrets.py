"""Record which of its submitter's own (personal) secrets a run uses, before a task gets them.

The cache key of a task with such a secret includes the submitter, so that other users do not get its result.
"""

from ffd.core import events as ev
from ffd.core import reports
from ffd.core.handlers.step_context import StepContext


def personal_secrets_found(context: StepContext, report: reports.PersonalSecretsFound) -> None:
    """Add the secrets to the run's `personal_secrets`, unless another user has chosen what it runs."""
    live = context.state.workflows.get(report.workflow)
    if live is not None and not live.row.withholds_personal_secrets:
        added = tuple(name for name in report.names if name not in live.row.personal_secrets)
        if added:
            context.emit(ev.PersonalSecretsAdded(report.workflow, added))
    context.answer(None)
