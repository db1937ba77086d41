"""Handle `DropResults`, which removes entries from the result cache."""

from __future__ import annotations

from ffd.core.commands import DropResults, ResultsRemoved
from ffd.core.events import ResultsDropped
from ffd.core.handlers.step_context import StepContext


def drop_results(work: StepContext, command: DropResults) -> None:
    """Remove the cached results with these cache keys, and answer with the number that existed."""
    keys = tuple(key for key in command.keys if key in work.state.result_cache)
    if keys:
        work.emit(ResultsDropped(command.project, keys, command.by))
    work.answer(ResultsRemoved(len(keys)))
