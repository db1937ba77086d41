"""Handle `DropResults`, which removes entries from the result cache."""

from ffd.core.commands import DropResults, ResultsRemoved
from ffd.core.events import ResultsDropped
from ffd.core.handlers.step_context import StepContext


def drop_results(context: StepContext, command: DropResults) -> None:
    """Remove the cached results with these cache keys, and answer with the number that existed."""
    keys = tuple(key for key in command.keys if key in context.state.result_cache)
    if keys:
        context.emit(ResultsDropped(command.project, keys, command.by))
    context.answer(ResultsRemoved(len(keys)))
