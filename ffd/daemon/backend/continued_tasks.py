"""Refuse `ffd retry --continue` for a task whose checkpoints were deleted with its pod.

The daemon makes this check because the core does not know what the runtime keeps.
"""

from ffd.api.submit.capability_warnings import required_claim
from ffd.core.commands import Retry
from ffd.core.state.apply import State
from ffd.core.workflow.checkpoints.retry_continue import cannot_continue
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.loaded_term import LoadedTerm


async def check_checkpoints_kept(deps: Dependencies, term: LoadedTerm, command: Retry) -> None:
    if not command.continue_tasks or deps.settings.daemon.runtime != "kubernetes":
        return
    settings = deps.settings.of_plugin("kubernetes")

    def check(state: State) -> None:
        live = state.workflows[command.workflow]
        for name in command.continue_tasks:
            task = live.tasks.get(name)
            if task is None or any(item.checkpoint is not None for item in task.items):
                continue  # A value that was saved through the SDK needs no volume.
            claim = required_claim(task.vertex.spec)
            if claim and not getattr(settings, claim):
                raise cannot_continue(live, name, f"they are not on one of its volumes and kubernetes.{claim} is unset")

    await term.reads.read(command.workflow, check)
