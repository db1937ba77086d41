"""What an explanation is about: one ready item as the scheduler sees it; and what its reader may see.

Made by `explain` and `whatif`. Never here: why it waits.
"""

from __future__ import annotations

from typing import NamedTuple

from ffd.core.model import AttemptId
from ffd.core.queue.groups import (
    ENTRY_ITEM,
    ENTRY_TASK,
    ENTRY_WORKFLOW,
    Entry,
    Lane,
    Shape,
)
from ffd.core.spec import Resources, Task
from ffd.core.state.apply import State
from ffd.core.text import duration_text
from ffd.core.workflow.live import LiveWorkflow

SECOND_MS, MINUTE_MS = 1_000, 60_000


class Subject(NamedTuple):
    """A ready item. `task`: what it asks, which a what-if may have changed. `is_small`: fewer replicas will do now."""

    live: LiveWorkflow
    task: Task
    number: int
    is_small: bool

    @property
    def name(self) -> str:
        return self.task.name

    @property
    def ask(self) -> Resources:
        return self.task.resources

    @property
    def key(self) -> tuple[int, int, int]:
        """(workflow, order, item): of its entry in a lane."""
        return self.live.row.id, self.live.dag.vertices[self.task.name].order, self.number

    def sizes(self) -> range:
        """Numbers of replicas that would do now, largest first."""
        return Shape(self.ask, self.task.gang, 0, self.is_small).sizes()


def subject_of(state: State, live: LiveWorkflow, name: str, number: int) -> Subject:
    is_small = (live.row.id, live.dag.vertices[name].order, number) in state.lanes.small
    return Subject(live, live.dag.tasks[name], number, is_small)


def entry_of(state: State, it: Subject, lane: Lane) -> Entry:
    """As it stands in its lane; without what waiting earned it."""
    live, order = it.live, it.live.dag.vertices[it.name].order
    born = state.lanes.admitted.get(lane.project, 0)
    attempt = live.tasks[it.name].items[it.number].number
    return (state.rank(live, it.name), live.row.id, -state.tail_ms(live, order), order, it.number, born, attempt)


class Visibility:
    """What the reader may see (S23): these projects, None = all; and the tenants that they are charged to. `home`: the
    project that is asked about. Others may have gangs of the same name, so theirs are named with their project."""

    def __init__(self, state: State, projects: frozenset[str] | None, home: str) -> None:
        self.projects = projects
        self.home = home
        self._levels: set[str] = set()  # only asked
        for project in sorted(projects or ()):
            tenant = state.tenancy.nodes.get(project)
            if tenant is not None:
                self._levels.update(level.path for level in tenant.chain())

    @property
    def is_full(self) -> bool:
        return self.projects is None

    def project(self, project: str) -> bool:
        return self.projects is None or project in self.projects

    def tenant(self, path: str) -> bool:
        return self.projects is None or path in self._levels

    def attempt(self, state: State, attempt: AttemptId) -> str:
        """Its name, or that it is somebody else's."""
        return self.gang(state.workflows[attempt.workflow], attempt.task, attempt.item)

    def entry(self, state: State, entry: Entry) -> str:
        """The same of one that waits."""
        live = state.workflows[entry[ENTRY_WORKFLOW]]
        return self.gang(live, live.dag.names[entry[ENTRY_TASK]], entry[ENTRY_ITEM])

    def gang(self, live: LiveWorkflow, name: str, number: int) -> str:
        project = live.row.project
        return label(live, name, number) + self.whose(project) if self.project(project) else "a gang of another tenant"

    def whose(self, project: str) -> str:
        return "" if project == self.home else f" of {project}"


def label(live: LiveWorkflow, name: str, number: int) -> str:
    """`llm.42/train[3]`; without the number where there is but one."""
    return f"{live.row.handle}/{name}" + (f"[{number}]" if live.dag.tasks[name].is_fanout else "")


def gang_text(task: Task) -> str:
    """`2 x (8 H100, 4 cpus, 16.0 GiB)`: what is asked, for people."""
    return gang_of(task.gang.replicas, ask_text(task.resources))


def gang_of(replicas: int, inner: str) -> str:
    return f"{replicas} x ({inner})" if replicas > 1 else inner


def ask_text(ask: Resources) -> str:
    """What one replica asks for."""
    parts = []
    if ask.gpu_count:
        unit = "GPU" if ask.held_gpu_millis == 1_000 else "GPUs"
        parts.append(f"{ask.held_gpu_millis / 1000:g} {'|'.join(ask.gpu_types) or unit}")
    if ask.mig_count:
        parts.append(f"{ask.mig_count} {ask.mig_profile}")
    if ask.cpu_millis:
        parts.append(f"{ask.cpu_millis / 1000:g} cpus")
    if ask.memory_bytes:
        parts.append(f"{ask.memory_bytes / 2**30:.1f} GiB")
    return ", ".join(parts) or "1 slot"


def in_text(at_ms: int, now_ms: int) -> str:
    """`in 12m`: how far off an instant is."""
    return f"in {about_text(max(0, at_ms - now_ms))}"


def about_text(ms: int) -> str:
    """`4h29m`: a duration without what nobody wants to know."""
    size = SECOND_MS if ms < 60 * MINUTE_MS else MINUTE_MS
    return duration_text(ms // size * size if ms >= size else ms)
