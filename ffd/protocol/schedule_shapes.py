"""The API's types for schedules. `SchedulePage` is also the stored form, so add new fields with defaults."""

from __future__ import annotations

import msgspec

from ffd.core import _old_messages

OVERLAP_POLICIES = ("skip", "allow", "replace")
DEFAULT_CATCH_UP_MS = 12 * 3_600_000


class Timetable(msgspec.Struct, frozen=True):
    """When a schedule runs.

    Attributes:
        cron: A cron expression with five fields.
        timezone: The IANA time zone in which `cron` is read.
        overlap: What to do while the previous run is unfinished: `skip`, `allow` or `replace`.
        catch_up_ms: How late a run may start after the daemon was down.
    """

    cron: str
    timezone: str = "UTC"
    overlap: str = "skip"
    catch_up_ms: int = DEFAULT_CATCH_UP_MS


class ScheduleRun(msgspec.Struct, frozen=True):
    """What happened at one scheduled time.

    Attributes:
        outcome: `started`, `skipped` (overlap), `missed` (downtime) or `refused`. While the daemon retries a due
            run after a temporary error, it is `waiting`.
        workflow: The handle of the workflow that was started, or "".
        detail: Why no workflow was started.
    """

    due_at_ms: int
    outcome: str
    workflow: str = ""
    detail: str = ""


class SchedulePage(msgspec.Struct, frozen=True, kw_only=True):
    """A recurring submission.

    Attributes:
        owner: The user who last set or resumed the schedule. Its runs use that user's permissions.
        paused: Why the schedule is paused, or "" if it is active.
        next_at_ms: The next scheduled time, or 0 while the schedule is paused.
        last_workflow_id: The ID of the last workflow that was started at a scheduled time, or 0.
        code: The digest of the code snapshot, or "".
        history: The latest scheduled times, newest first. A list of schedules has only the newest.
        upcoming_at_ms: The next three times. Empty in a list of schedules.
        warnings: What is probably wrong, in the response to setting or resuming the schedule.
        owner_display_name: The owner's display name, or "". It is not stored.
        is_paused_by_user: Whether a user paused it on purpose, so that it stays paused when it is set again.
    """

    name: str
    project: str
    timetable: Timetable
    owner: str
    paused: str = ""
    next_at_ms: int = 0
    last_workflow_id: int = 0
    filename: str = ""
    code: str = ""
    history: tuple[ScheduleRun, ...] = ()
    upcoming_at_ms: tuple[int, ...] = ()
    warnings: tuple[str, ...] = ()
    owner_display_name: str = ""
    is_paused_by_user: bool = False

    def __post_init__(self) -> None:
        if _old_messages.is_paused_by_user_before_0_6(self.paused):
            msgspec.structs.force_setattr(self, "is_paused_by_user", True)


class ScheduleList(msgspec.Struct, frozen=True):
    """A page of schedules, sorted by project and name. Unless `next` is empty, pass it as `after` to continue."""

    schedules: tuple[SchedulePage, ...]
    next: str = ""
