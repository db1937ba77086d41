"""What the API needs of the daemon: one Protocol. `ffd.daemon` implements it (without the API knowing it), and
`ffd.testing` has it over a memory store. Every answer reflects only durable state.

Errors: Refusal (the user's), Unavailable (no leader here now; `hint` holds the leader's address), nothing else.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Protocol

from ffd.core.commands import Answer, AnyCommand
from ffd.core.model import AttemptId, Rows
from ffd.core.pages import (
    DaemonPage,
    DrainPage,
    Explain,
    GpuPage,
    ItemPage,
    NodeDetail,
    NodePage,
    QueuePage,
    QuotaPage,
    RetryPage,
    SharePage,
    TaskPage,
    TenantPage,
    WorkflowPage,
)
from ffd.core.reports import CheckpointReported, OutputsReported
from ffd.core.spec import Spec
from ffd.plugins.ports import ListQuery, LogStore
from ffd.protocol.shapes import BarrierState, EventBatch, SnapshotHead, TaskInputs, WatchPage


class Changes(Protocol):
    """Says that something was committed, and costs little more than that."""

    number: int  # the last commit of which it could say so

    async def after(self, number: int) -> int:
        """Waits until there is one after this, and returns the last. Unavailable when this daemon leads no more."""
        ...

    def close(self) -> None: ...


class Engine(Protocol):
    """One leader's engine. All methods are safe to call from any task of the loop."""

    logs: LogStore

    async def ask(self, command: AnyCommand) -> Answer:
        """Queue a command; returns its answer after the commit that holds it."""
        ...

    async def identify(self, token: str) -> AttemptId:
        """The task that calls with a token of the runtime's. Refusal: unauthenticated."""
        ...

    async def tell(self, report: OutputsReported | CheckpointReported) -> None:
        """Queue a fact of the SDK; returns once durable. Refusal codes: superseded, output, limit."""
        ...

    async def file_digests(self, folder: str, paths: Sequence[str]) -> dict[str, str]:
        """What these files and directories of the daemon's machine hold, by path. Refusal: one is not there, or they
        are too large."""
        ...

    async def lost_artifacts(self, tasks: Sequence[str]) -> dict[str, str]:
        """Artifacts of known results of these tasks that are gone or were changed, as `daemon/stale_artifacts.py` has
        them."""
        ...

    async def resolve(self, text: str, *projects: str, to_change: bool = False) -> int:
        """`name.N`, `name` or `name@latest` or `@latest`, a number, or a unique prefix of a handle -> workflow id.
        Among these projects (as in ports.is_within); none = all. Refusal not_found (with near names) or conflict
        (ambiguous: says which). `to_change`: a name that fits workflows of several projects is refused, too, where
        reading takes the newest."""
        ...

    async def shared_handles(self, pages: Sequence[WorkflowPage], *projects: str) -> frozenset[int]:
        """Those of these workflows whose handle another of the projects has given out, too; none = all projects."""
        ...

    async def projects(self) -> Sequence[str]:
        """All in which there ever was a workflow."""
        ...

    async def workflow(self, workflow: int) -> WorkflowPage: ...

    async def workflows(self, query: ListQuery) -> list[WorkflowPage]:
        """Newest first; live and ended. The next page starts `before` the last id."""
        ...

    async def live_workflows(
        self, query: ListQuery, projects: tuple[str, ...], order: str, skip: int
    ) -> list[WorkflowPage]:
        """Those that have not ended, in one of the orders of `core.views.workflows`, behind the first `skip`.
        `projects` as in
        `watch`; the query's `before` does not count."""
        ...

    async def tasks(self, workflow: int, after: str = "", limit: int = 1000) -> list[TaskPage]:
        """In document order, from the one after the task named `after`."""
        ...

    async def items(
        self, workflow: int, task: str, after: int = -1, limit: int = 1000, *, history: bool = False
    ) -> list[ItemPage]:
        """`history`: with all attempts of each, read from the event log."""
        ...

    async def spec(self, workflow: int) -> dict[str, Any]:
        """The resolved document, as plain data."""
        ...

    async def why(
        self,
        workflow: int,
        task: str = "",
        item: int = -1,
        projects: frozenset[str] | None = None,
        what_if: Sequence[str] = (),
    ) -> Explain:
        """`projects`: what the reader may see of others, None = everything."""

    async def attempts(self, workflow: int, task: str, item: int) -> list[AttemptId]:
        """All attempts of an item so far, oldest first: whose logs can be read."""
        ...

    async def nodes(self, after: str = "", limit: int = 1000) -> list[NodePage]:
        """By name, from the one after `after`."""
        ...

    async def node(self, name: str) -> NodeDetail: ...

    async def gpus(self) -> list[GpuPage]: ...

    async def preview_retry(self, workflow: int, mended: Spec | None, given: Mapping[str, Any]) -> RetryPage:
        """What a retry would run again, perhaps with a mended document and params for it."""
        ...

    async def preview_drain(self, nodes: Sequence[str], labels: Mapping[str, str], grace_ms: int | None) -> DrainPage:
        """What a Drain of these nodes would do now; changes nothing. Refusal as of the command."""
        ...

    async def queue(self, project: str = "") -> list[QueuePage]: ...

    async def tenants(self) -> list[TenantPage]:
        """The whole tree, by path."""
        ...

    async def quotas(self) -> list[QuotaPage]: ...

    async def shares(self) -> list[SharePage]: ...

    async def snapshot(self) -> tuple[SnapshotHead, Rows]:
        """All that is live, as of one commit."""
        ...

    def changes(self, workflow: int = 0) -> Changes:
        """Of one workflow; 0 = of anything. To be closed."""
        ...

    def watch(
        self, workflow: int = 0, token: str = "", *, projects: tuple[str, ...] = (), follow: bool = True
    ) -> AsyncIterator[WatchPage]:
        """Events from after `token` ("" = from now; "0.0" = from the beginning of the story), then as they happen. Ends
        when the watched workflow ended and all its events were given; for workflow 0 never. `projects`: with workflow 0
        only events of workflows in these (as in ports.is_within); () = everything. Without `follow` it ends with an
        empty page once all is given that there is: its token is where to go on."""
        ...

    def events(
        self, workflow: int = 0, token: str = "", *, projects: tuple[str, ...] = (), follow: bool = True
    ) -> AsyncIterator[EventBatch]:
        """As `watch`, public events (`core.views.public_events`)."""
        ...

    async def story(self, workflow: int, token: str = "", limit: int = 1000) -> WatchPage:
        """Past events, one page; an empty page = no more now. Workflow 0 = of all, and of the cluster."""
        ...

    async def past_events(self, workflow: int, token: str = "", limit: int = 1000) -> EventBatch:
        """As `story`, public events."""
        ...

    async def status(self) -> DaemonPage: ...

    # ------------------------------------------------------------------ for tasks; ephemeral: never in the story

    async def check(self, attempt: AttemptId) -> None:
        """Refusal superseded unless the attempt is its item's live one."""
        ...

    async def inputs(self, attempt: AttemptId) -> TaskInputs: ...

    async def checkpoint(self, attempt: AttemptId, restart: int = 0) -> dict[str, Any] | None:
        """The last one saved, by this attempt or an earlier one. All that ask with the same `restart` above 0 get what
        the first of them got."""
        ...

    async def progress(self, attempt: AttemptId, rank: int, values: dict[str, Any]) -> None:
        """A sign of life with progress (step, total) and metrics; the latest is kept and shown."""
        ...

    async def heartbeat(self, attempt: AttemptId, rank: int) -> str:
        """A sign of life. Answers "" or the reason why the attempt is asked to stop."""
        ...

    async def barrier(self, attempt: AttemptId, rank: int, name: str) -> BarrierState:
        """Arrive (idempotent per rank) and wait until all replicas did or the call is cancelled."""
        ...

    def metrics(self) -> str:
        """Prometheus text."""
        ...
