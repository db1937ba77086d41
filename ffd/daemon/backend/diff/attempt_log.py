"""Summarize the attempts of each task of a run from the event log, because an item's row has only its last attempt."""

from collections import Counter, defaultdict
from typing import Any, NamedTuple

import anyio.to_thread

from ffd.core import events as ev
from ffd.core.model import AttemptId, Place
from ffd.core.spec import WHOLE_MILLIS, WHOLE_SNAPSHOT
from ffd.plugins.ports import StoryEntry, WorkflowHistory

EVENTS_COUNT = 1_000_000  # read for one run, which is enough for about 150,000 attempts
PAGE_ENTRIES_COUNT = 200


class Version(NamedTuple):
    """The code and the parameters that a submission, a retry or a restart gave to a run."""

    code: str  # the digest of the snapshot, which other commands show, or ""
    tree: str  # the digest of the snapshot's files, or ""
    params: dict[str, Any]


class TaskAttempts:
    """The attempts of one task.

    Attributes:
        causes: The number of unsuccessful attempts, by the kind of their cause.
        resumes_count: The attempts that started after an earlier attempt of their item had saved a checkpoint.
        restart_counts: The number of restarts of a service's replica, by its attempt and rank.
        by_version: The number of attempts for each index of `AttemptLog.versions`.
        gpu_counts: The GPUs of a replica, such as 8 or 0.5.
    """

    def __init__(self) -> None:
        self.count = 0
        self.started_items: set[int] = set()
        self.saved_items: set[int] = set()
        self.causes: Counter[str] = Counter()
        self.resumes_count = 0
        self.restart_counts: dict[tuple[AttemptId, int], int] = {}
        self.by_version: Counter[int] = Counter()
        self.gang_sizes: set[int] = set()
        self.gpu_counts: set[float] = set()
        self.gpu_models: set[str] = set()

    @property
    def repeats_count(self) -> int:
        return self.count - len(self.started_items)

    @property
    def service_restarts_count(self) -> int:
        return sum(self.restart_counts.values())


class AttemptLog:
    """The attempts of one run. `gap` says why some are missing, or is ""."""

    def __init__(self) -> None:
        self.tasks: defaultdict[str, TaskAttempts] = defaultdict(TaskAttempts)
        self.versions: list[Version] = []
        self.gap = "its first events are no longer stored"  # until `note` sees the submission

    def note(self, entries: list[StoryEntry]) -> None:
        for event in (event for entry in entries for event in entry.events):
            if isinstance(event, ev.ItemAdmitted):
                self._note_start(event)
            elif isinstance(event, ev.AttemptEnded):
                task = self.tasks[event.attempt.task]
                task.gpu_models.update(filter(None, event.gpu_models))
                if event.outcome != "succeeded" and event.cause is not None:
                    task.causes[event.cause.kind] += 1
            elif isinstance(event, ev.OutputsSet) and (restarts := event.service_restarts) is not None:
                self.tasks[event.attempt.task].restart_counts[event.attempt, restarts.rank] = restarts.number
            elif isinstance(event, ev.CheckpointSaved | ev.ProgressSeen):
                self.tasks[event.attempt.task].saved_items.add(event.attempt.item)
            elif isinstance(event, ev.FilesRemoved):
                self.tasks[event.task].saved_items.difference_update(event.items)
            elif isinstance(event, ev.WorkflowAccepted):
                self.gap = ""
                self._note_version(event)
            elif isinstance(event, ev.WorkflowUpdated):
                self._note_version(event)
            elif isinstance(event, ev.WorkflowReopened):
                for name in event.waiting if event.forgets else ():
                    self.tasks[name].saved_items.clear()
                if event.mended:
                    self._note_version(event)

    def _note_start(self, event: ev.ItemAdmitted) -> None:
        task, item = self.tasks[event.attempt.task], event.attempt.item
        task.count += 1
        task.started_items.add(item)
        task.resumes_count += item in task.saved_items
        task.by_version[len(self.versions) - 1] += 1
        task.gang_sizes.add(len(event.places))
        task.gpu_counts.update(map(_gpu_count, event.places))

    def _note_version(self, event: ev.WorkflowAccepted | ev.WorkflowUpdated | ev.WorkflowReopened) -> None:
        if event.code:
            version = Version(event.code, event.file_digests.get(WHOLE_SNAPSHOT, event.code), event.params)
        elif self.versions:
            version = self.versions[-1]._replace(params=event.params)
        else:
            version = Version("", "", event.params)
        self.versions.append(version)


def _gpu_count(place: Place) -> float:
    return len(place.gpus) * place.gpu_millis / WHOLE_MILLIS + len(place.mig)


async def read_attempt_log(history: WorkflowHistory, workflow: int) -> AttemptLog:
    log, position, events_count = AttemptLog(), (0, 0), 0
    while entries := await history.read_story(position, workflow, PAGE_ENTRIES_COUNT):
        events_count += sum(len(entry.events) for entry in entries)
        if events_count > EVENTS_COUNT:
            log.gap = f"it has more than {EVENTS_COUNT:,} events"
            break
        await anyio.to_thread.run_sync(log.note, entries)
        position = (entries[-1].number, entries[-1].index + len(entries[-1].events))
    return log
