"""Handle `PauseSchedule`. Schedules are records that the core does not see, so it only publishes the event."""

from __future__ import annotations

from ffd.core._handlers.step_context import StepContext
from ffd.core.commands import PauseRecorded, PauseSchedule
from ffd.core.events import SchedulePaused


def pause_schedule(work: StepContext, command: PauseSchedule) -> None:
    work.emit(SchedulePaused(command.project, command.schedule, command.owner, command.by, command.why))
    work.answer(PauseRecorded())
