"""Add the warnings that only lists of runs show, because they last only while an item runs."""

from msgspec.structs import replace

from ffd.core.pages import WorkflowPage
from ffd.core.state.apply import State
from ffd.daemon.execution.ephemeral import Ephemeral
from ffd.views.service_warnings import running_restart


def with_running_warning(page: WorkflowPage, state: State, ephemeral: Ephemeral) -> WorkflowPage:
    """Give a run without a warning one such as `train: loss is NaN`, or else one about a restarted service.

    Infinity gets none, because `best_loss` often starts with it.
    """
    live = state.workflows.get(page.id)
    if page.warning or live is None:
        return page
    for attempt, values in ephemeral.progress(page.id).items():
        if state.is_live(attempt) and (names := [name for name in values if values[name] == "nan"]):
            item = f"[{attempt.item}]" if live.dag.tasks[attempt.task].is_fanout else ""
            return replace(page, warning=f"{attempt.task}{item}: {names[0]} is NaN")
    restart = running_restart(live)
    return replace(page, warning=restart) if restart else page
