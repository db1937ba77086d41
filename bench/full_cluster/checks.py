"""Check that the daemon lost nothing and doubled nothing.

Each check yields a line for every difference between two accounts of the same facts. One account always comes from
outside the daemon: from the users, the nodes or the event sink.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from bench.full_cluster.nodes import Nodes
from bench.full_cluster.programs import Programs, value_of
from bench.full_cluster.runtime import log_line
from bench.full_cluster.workload import PROJECTS
from ffd.core.model import AttemptId
from ffd.core.pages import PublicEvent, WorkflowPage
from ffd.protocol.role_shapes import AuditEntry
from ffd.protocol.shapes import Submission, SubmitResult


class Event(NamedTuple):
    """The fields of a public event that the checks need."""

    id: str
    type: str
    attempt: AttemptId
    state: str

    @classmethod
    def of(cls, event: PublicEvent) -> Event:
        attempt = AttemptId(event.workflow_id, event.task, event.item or 0, event.attempt)
        return cls(event.id, event.type, attempt, event.data.get("state", ""))


@dataclass
class Evidence:
    """Everything that is known about a run.

    Attributes:
        accepted: Each submission, with the daemon's response.
        streamed: The events that a client received while the workflows ran.
        exported: The events in the sink.
        listed: The workflows that `list` returned afterwards, from the database and from the archive.
        audit: The audit log.
        reread: For a sample of the archived workflows, their events.
        logs: For one attempt of each of these, the log of rank 0.
    """

    nodes: Nodes
    programs: Programs
    accepted: list[tuple[Submission, SubmitResult]] = field(default_factory=list)
    streamed: list[Event] = field(default_factory=list)
    exported: list[Event] = field(default_factory=list)
    listed: list[WorkflowPage] = field(default_factory=list)
    audit: list[AuditEntry] = field(default_factory=list)
    reread: dict[int, list[Event]] = field(default_factory=dict)
    logs: dict[AttemptId, bytes] = field(default_factory=dict)

    def subjects(self, event_type: str, state: str = "") -> list[AttemptId]:
        """List what the exported events of one type are about."""
        return [each.attempt for each in self.exported if each.type == event_type and state in ("", each.state)]


def differences(what: str, expected: Iterable[Hashable], found: Iterable[Hashable]) -> Iterator[str]:
    wanted, present = Counter(expected), Counter(found)
    yield from (f"{what}: {each} is missing" for each in wanted - present)
    yield from (f"{what}: {each} is doubled or unexpected" for each in present - wanted)


def workflows(run: Evidence) -> Iterator[str]:
    expected = [
        (result.workflow, sent.project, sent.labels["run"], "failed" if sent.params["is_broken"] else "succeeded")
        for sent, result in run.accepted
    ]
    own = [page for page in run.listed if page.project in PROJECTS]
    yield from differences("workflow", expected, [(w.id, w.project, w.labels["run"], w.state) for w in own])
    for event_type in ("workflow.accepted", "workflow.ended"):
        yield from differences(event_type, [w.id for w in run.listed], [a.workflow for a in run.subjects(event_type)])


def attempts(run: Evidence) -> Iterator[str]:
    yield from run.nodes.crashes
    admitted = set(run.subjects("attempt.admitted"))
    yield from differences("start", admitted & run.nodes.starts.keys(), run.nodes.starts.elements())
    for event_type in ("attempt.admitted", "attempt.ended"):
        yield from differences(event_type, admitted, run.subjects(event_type))
    succeeded = run.subjects("attempt.ended", "succeeded")
    yield from differences("success", run.nodes.successes & set(succeeded), succeeded)
    stopped = set(run.subjects("attempt.stopping"))  # these may have finished just before the stop request arrived
    yield from differences("success", run.nodes.successes - stopped, set(succeeded) - stopped)
    items = [(attempt.workflow, attempt.task, attempt.item) for attempt in succeeded]
    yield from differences("successful item", set(items), items)


def outputs(run: Evidence) -> Iterator[str]:
    """Check the outputs that tasks received and that lists show. They must come from the successful attempts."""
    values: dict[tuple[int, str], list[str]] = defaultdict(list)
    for attempt in sorted(run.subjects("attempt.ended", "succeeded")):
        if attempt.task != "prepare":  # its output is cached, and the training tasks check it
            values[attempt.workflow, attempt.task].append(value_of(attempt))
    for attempt, (task, text) in run.programs.upstream.items():
        if _values_in(text) != values.get((attempt.workflow, task)):
            yield f"{attempt.label()} received {text}"
    listed = [
        (page.id, name.removesuffix(".value"), *_values_in(str(value)))
        for page in run.listed
        for name, value in (page.outputs or {}).items()
        if name != "prepare.value"
    ]
    yield from differences("output", [(*key, *found) for key, found in values.items()], listed)


def _values_in(text: str) -> list[str]:
    return re.findall("<.*?>", text)


def audit_entries(run: Evidence) -> Iterator[str]:
    expected = [(sent.project, sent.project, result.handle, "ok") for sent, result in run.accepted]
    entries = [entry for entry in run.audit if entry.action == "submit" and entry.project in PROJECTS]
    yield from differences("audit entry", expected, [(e.user, e.project, e.target, e.outcome) for e in entries])


def exported_events(run: Evidence) -> Iterator[str]:
    yield from differences("exported event", run.streamed, run.exported)
    positions = [tuple(map(int, event.id.split("."))) for event in run.exported]
    if positions != sorted(set(positions)):
        yield "the exported events are not in order"


def archive(run: Evidence) -> Iterator[str]:
    expired = [page.id for page in run.listed if page.state == "succeeded"]
    yield from differences("archived workflow", expired, [page.id for page in run.listed if page.archived])
    exported = [event for event in run.exported if event.attempt.workflow in run.reread]
    yield from differences("archived event", exported, [event for events in run.reread.values() for event in events])
    yield from (f"{each.label()} lost its log" for each, log in run.logs.items() if log_line(each, 0) not in log)


CHECKS = (workflows, attempts, outputs, audit_entries, exported_events, archive)
