"""The engine: what the API asks of this daemon (`ffd.api.engine.Engine`). Thin: it finds the reign, the workflow and
the task, and hands on. On a standby every call is refused with the leader's address.

Never here: deciding anything (core), making pages (views), what a caller may see (`api.access`).
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import Any, TypeVar

import anyio.to_thread
import msgspec

import ffd
from ffd.core.cluster.node_capacity import NodeSpace
from ffd.core.commands import Accepted, Answer, AnyCommand, Approve, Done, Retry
from ffd.core.document import files_named, tasks_with_files
from ffd.core.handlers.approval import too_late
from ffd.core.limits import Limits as CoreLimits
from ffd.core.model import AttemptId, Rows, Workflow
from ffd.core.pages import (
    Check,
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
from ffd.core.reports import CheckpointReported, InputsRead, OutputsReported
from ffd.core.spec import ARTIFACT, Spec
from ffd.core.state.apply import State
from ffd.core.state.reload import load_ended
from ffd.core.views import cluster, tenants, why, workflows
from ffd.core.views.attempts import Histories
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.file_digests import digests_of
from ffd.daemon.leader_term import LeaderTerm
from ffd.daemon.publisher import Changes, P, Position, Scope, position_of
from ffd.daemon.stale_artifacts import lost_artifacts
from ffd.daemon.telemetry import Metrics
from ffd.errors import Refusal, Unavailable
from ffd.plugins.ports import LeaseInfo, ListQuery, LogStore
from ffd.protocol.shapes import BarrierState, EventBatch, SnapshotHead, TaskInputs, WatchPage

T = TypeVar("T")
LOOP_ROWS_COUNT = 500  # of an ended workflow that is retried; with more it is loaded in a thread


class DaemonEngine:
    """Of one daemon, through all its reigns. `sweeping` is held by who removes, or opens again, ended workflows."""

    def __init__(self, parts: Dependencies, metrics: Metrics) -> None:
        self.logs: LogStore = parts.logs
        self.sweeping = asyncio.Lock()
        self.reign: LeaderTerm | None = None
        self.leader: LeaseInfo | None = None  # somebody else
        self.obstacle = ""  # why nobody can lead, as a full disk
        self.is_stopping = False
        self.address = ""  # where this daemon serves
        self._parts = parts
        self._metrics = metrics
        self._started_at_ms = parts.clock.wall_ms()
        self._show_gauges()

    def lead(self) -> LeaderTerm:
        """The reign of this daemon. Unavailable, with the leader's addresses, one a line, when it does not lead."""
        if self.reign is not None:
            return self.reign
        if self.is_stopping:
            raise Unavailable("the daemon is stopping", hint="try again when it is back")
        if self.leader is not None:
            reason = self.obstacle or "another one leads"
            raise Unavailable(f"this daemon is a standby; {reason}", hint=self.leader.address)
        if self.obstacle:
            raise Unavailable(
                f"the daemon cannot take over: {self.obstacle}", hint="it continues by itself once that is fixed"
            )
        raise Unavailable("the daemon is starting", hint="try again in a moment")

    def hang_up(self) -> None:
        """The daemon stops: nobody need wait at a barrier for it."""
        self.is_stopping = True
        if self.reign is not None:
            self.reign.ephemeral.close(Unavailable("the daemon is stopping", hint="try again when it is back"))

    # ------------------------------------------------------------------------------------------ commands and facts

    async def ask(self, command: AnyCommand) -> Answer:
        if isinstance(command, Retry):
            return await self._retry(command)
        reign = self.lead()
        try:
            answer = await reign.inbox.ask(command)
        except Refusal as refusal:
            if isinstance(command, Approve) and refusal.code == "conflict":
                await self._refuse_late(command)
            raise
        if not isinstance(answer, Accepted | Done) or answer.handle:
            return answer
        return await self._with_handle(reign, answer)  # a repeated key of a workflow that has ended

    async def _refuse_late(self, command: Approve) -> None:
        """Only the rows of a workflow that has ended tell what was decided in it."""
        reign, now_ms = self.lead(), self._parts.clock.wall_ms()
        if command.workflow not in reign.state.workflows:
            raise await reign.reads.read(
                command.workflow, lambda state: too_late(state.workflows[command.workflow], command, now_ms)
            )

    async def _retry(self, command: Retry) -> Answer:
        """Ended workflows are not in memory: their rows go along. One at a time, so that no other retry or sweep can
        change the rows between reading and deciding."""
        async with self.sweeping:
            reign = self.lead()
            if command.workflow not in reign.state.workflows:
                await reign.commits.settled()
                rows = await self._read_ended(command.workflow)
                digests = await self._digests_now(rows, command) | await self._lost_now(rows, command)
                command = msgspec.structs.replace(command, rows=rows, file_digests=digests)
            answer = await reign.inbox.ask(command)
        assert isinstance(answer, Done)
        return answer if answer.handle else await self._with_handle(reign, answer)

    async def file_digests(self, folder: str, paths: Sequence[str]) -> dict[str, str]:
        return await anyio.to_thread.run_sync(digests_of, folder, paths, self._parts.settings.limits)

    async def lost_artifacts(self, tasks: Sequence[str]) -> dict[str, str]:
        rows = [row for _, row in self.lead().state.results]
        return await anyio.to_thread.run_sync(lost_artifacts, rows, tasks) if rows and tasks else {}

    async def _digests_now(self, rows: Rows | State, command: Retry) -> dict[str, str]:
        """Files may have been mended since. What cannot be read has none: tasks that name it run."""
        if isinstance(rows, State):
            found = rows.workflows.get(command.workflow)
            row = found.row if found is not None else None
        else:
            blob = rows.workflows.get(command.workflow)
            row = None if blob is None else msgspec.msgpack.decode(blob, type=Workflow)
        if row is None or not row.base_dir:
            return {}
        now: dict[str, str] = {}
        named = [path for path in row.file_digests if not os.path.isabs(path)]  # the others are lost artifacts
        for path in named if command.mended is None else files_named(command.mended):
            try:
                now |= await self.file_digests(row.base_dir, [path])
            except Refusal:
                now[path] = ""
        return now

    async def _lost_now(self, rows: Rows | State, command: Retry) -> dict[str, str]:
        spec = command.mended
        if spec is None and isinstance(rows, State):
            spec = next((live.dag.spec for live in rows.workflows.values()), None)
        elif spec is None and isinstance(rows, Rows):
            blobs = (blob for blob in rows.specs.values() if ARTIFACT.encode() in blob)
            spec = next((msgspec.msgpack.decode(blob, type=Spec) for blob in blobs), None)
        return {} if spec is None else await self.lost_artifacts(tasks_with_files(spec))

    async def _read_ended(self, workflow: int) -> Rows | State:
        """As a retry takes it."""
        rows = await self._parts.store.read_workflow(workflow)
        if len(rows.tasks) + len(rows.items) <= LOOP_ROWS_COUNT:
            return rows
        return await anyio.to_thread.run_sync(load_ended, rows, self.lead().state.limits)

    async def _with_handle(self, reign: LeaderTerm, answer: Accepted | Done) -> Answer:
        if isinstance(answer, Accepted):
            return msgspec.structs.replace(answer, handle=await reign.names.handle(answer.workflow))
        page = await self.workflow(answer.workflow)
        return Done(answer.workflow, page.handle, page.state, answer.duplicate)

    async def tell(self, report: OutputsReported | CheckpointReported) -> None:
        reign = self.lead()
        reign.ephemeral.alive(report.attempt, self._parts.clock.wall_ms())
        await reign.inbox.tell(report)

    async def identify(self, token: str) -> AttemptId:
        return await self.lead().identify(token)

    # -------------------------------------------------------------------------------------------------------- reads

    async def resolve(self, text: str, *projects: str, to_change: bool = False) -> int:
        return await self.lead().names.resolve(text, projects, to_change=to_change)

    async def shared_handles(self, pages: Sequence[WorkflowPage], *projects: str) -> frozenset[int]:
        names = self.lead().names
        found = (page.id for page in pages if names.is_shared(page.name, int(page.handle.rpartition(".")[2]), projects))
        return frozenset(found)

    async def projects(self) -> Sequence[str]:
        return self.lead().names.projects()

    async def workflow(self, workflow: int) -> WorkflowPage:
        return await self.lead().reads.workflow(workflow)

    async def workflows(self, query: ListQuery) -> list[WorkflowPage]:
        reign = self.lead()
        return await reign.reads.pages(await self._parts.store.list_workflows(query))

    async def live_workflows(
        self, query: ListQuery, projects: tuple[str, ...], order: str, skip: int
    ) -> list[WorkflowPage]:
        scope = Scope(0, projects)

        def is_asked(row: Workflow) -> bool:
            return (
                (not projects or scope.holds(row.project))
                and query.name in ("", row.name)
                and (not query.states or row.state in query.states)
                and query.by in ("", row.by)
            )

        return await self.lead().reads.cluster(
            lambda state: workflows.live_workflow_pages(state, is_asked, order, skip, query.limit)
        )

    async def tasks(self, workflow: int, after: str = "", limit: int = 1000) -> list[TaskPage]:
        pages = await self._read_task(
            workflow, after, lambda state: workflows.task_pages(state, workflow, after, limit), may_be_none=True
        )
        if not any(page.state == "launching" for page in pages):
            return pages
        told = {attempt.task: said for attempt, said in self.lead().obstacles(workflow).items()}
        return [
            msgspec.structs.replace(page, reason=f"cannot start yet: {told[page.name]}")
            if page.state == "launching" and page.name in told
            else page
            for page in pages
        ]

    async def items(
        self, workflow: int, task: str, after: int = -1, limit: int = 1000, *, history: bool = False
    ) -> list[ItemPage]:
        progress = self.lead().ephemeral.progress(workflow)
        pages = await self._read_task(
            workflow, task, lambda state: workflows.item_pages(state, workflow, task, after, limit, progress=progress)
        )
        return await self._with_history(workflow, task, pages) if history and pages else pages

    async def _with_history(self, workflow: int, task: str, pages: list[ItemPage]) -> list[ItemPage]:
        """What their attempts left in the event log, which is read from the beginning of the workflow."""
        found = Histories(task, range(pages[0].item, pages[-1].item + 1))
        after = (0, 0)
        while entries := await self._parts.store.read_story(after, workflow):
            for entry in entries:
                found.note(entry.at_ms, entry.events)
            after = (entries[-1].number, entries[-1].index + len(entries[-1].events))
        return [found.added_to(page) for page in pages]

    async def attempts(self, workflow: int, task: str, item: int) -> list[AttemptId]:
        return await self._read_task(workflow, task, lambda state: workflows.attempt_ids(state, workflow, task, item))

    async def spec(self, workflow: int) -> dict[str, Any]:
        spec = await self.lead().reads.read(workflow, lambda state: state.workflows[workflow].dag.spec)
        plain: dict[str, Any] = msgspec.to_builtins(spec)
        return plain

    async def preview_retry(self, workflow: int, mended: Spec | None, given: Mapping[str, Any]) -> RetryPage:
        return await self.lead().reads.read(
            workflow, lambda state: workflows.retry_page(state.workflows[workflow], mended, given)
        )

    async def why(
        self,
        workflow: int,
        task: str = "",
        item: int = -1,
        projects: frozenset[str] | None = None,
        what_if: Sequence[str] = (),
    ) -> Explain:
        now_ms = self._parts.clock.wall_ms()

        def explain(state: State) -> Explain:
            live = state.workflows[workflow]
            if item >= 0 and item >= len(live.tasks[task].items) > 0:
                raise Refusal(f"{live.row.handle}/{task} has no item {item}", code="not_found", field="item")
            return why.explain(state, workflow, task, item, now_ms, projects, what_if)

        page = await self._read_task(workflow, task, explain, may_be_none=item < 0)
        degraded = self.lead().degraded
        if not degraded:
            return self._with_obstacle(page, workflow, task, item)
        stuck = Check(name="storage", verdict="wait", detail=degraded)
        return msgspec.structs.replace(
            page, headline=f"nothing starts: {degraded}", reason="storage", checks=(stuck, *page.checks)
        )

    def _with_obstacle(self, page: Explain, workflow: int, task: str, item: int) -> Explain:
        """What was launched may wait for something that only the runtime knows of."""
        for attempt, said in self.lead().obstacles(workflow).items():
            if task in ("", attempt.task) and item in (-1, attempt.item):
                headline = f"{page.headline}; {attempt.task} cannot start yet: {said}"
                return msgspec.structs.replace(page, headline=headline)
        return page

    async def _read_task(self, workflow: int, task: str, view: Callable[[State], T], *, may_be_none: bool = False) -> T:
        """As `read`. Refusal (not_found) when the workflow has no such task; "" may be none."""

        def checked(state: State) -> T:
            live = state.workflows[workflow]
            if task not in live.tasks and (task or not may_be_none):
                raise workflows.no_task(live.row.handle, task, live.dag.names)
            return view(state)

        return await self.lead().reads.read(workflow, checked)

    async def nodes(self, after: str = "", limit: int = 1000) -> list[NodePage]:
        return await self.lead().reads.cluster(lambda state: cluster.node_pages(state, after, limit))

    async def node(self, name: str) -> NodeDetail:
        return await self.lead().reads.cluster(lambda state: cluster.node_detail(state, name))

    async def gpus(self) -> list[GpuPage]:
        return await self.lead().reads.cluster(cluster.gpu_pages)

    async def preview_drain(self, nodes: Sequence[str], labels: Mapping[str, str], grace_ms: int | None) -> DrainPage:
        now_ms = self._parts.clock.wall_ms()
        return await self.lead().reads.cluster(lambda state: cluster.drain_page(state, nodes, labels, grace_ms, now_ms))

    async def queue(self, project: str = "") -> list[QueuePage]:
        return await self.lead().reads.cluster(lambda state: cluster.queue_pages(state, project))

    async def tenants(self) -> list[TenantPage]:
        return await self.lead().reads.cluster(tenants.tenant_pages)

    async def quotas(self) -> list[QuotaPage]:
        return await self.lead().reads.cluster(tenants.quota_pages)

    async def shares(self) -> list[SharePage]:
        return await self.lead().reads.cluster(tenants.share_pages)

    async def snapshot(self) -> tuple[SnapshotHead, Rows]:
        await self.lead().commits.settled()
        loaded = await self._parts.store.load(None)
        settings = self._parts.settings
        limits = CoreLimits(**{name: getattr(settings.limits, name) for name in CoreLimits.__struct_fields__})
        head = SnapshotHead(
            ffd.__version__,
            loaded.head.number,
            self._parts.clock.wall_ms(),
            msgspec.msgpack.encode(settings.scheduling),
            msgspec.msgpack.encode(limits),
        )
        return head, loaded.rows

    # ------------------------------------------------------------------------------------------------------- events

    def changes(self, workflow: int = 0) -> Changes:
        return self.lead().publisher.changes(Scope(workflow))

    def watch(
        self, workflow: int = 0, token: str = "", *, projects: tuple[str, ...] = (), follow: bool = True
    ) -> AsyncGenerator[WatchPage, None]:
        return self._watch(WatchPage, self.lead(), Scope(workflow, projects), position_of(token), follow)

    def events(
        self, workflow: int = 0, token: str = "", *, projects: tuple[str, ...] = (), follow: bool = True
    ) -> AsyncGenerator[EventBatch, None]:
        return self._watch(EventBatch, self.lead(), Scope(workflow, projects), position_of(token), follow)

    async def _watch(
        self, kind: type[P], reign: LeaderTerm, scope: Scope, after: Position | None, follow: bool
    ) -> AsyncGenerator[P, None]:
        """The token was read before: a wrong one is refused before a stream is begun."""
        workflow = scope.workflow
        if workflow:
            await self._check_exists(reign, workflow)
        if after is not None and after[0] > reign.publisher.number:  # what it saw was lost (`--accept-loss`)
            token = str(reign.publisher.number)
            yield kind(token, gap=True)
            after = position_of(token)

        async def has_ended() -> bool:
            return bool(workflow) and workflow not in reign.state.workflows and await reign.commits.settled()

        async with aclosing(reign.publisher.watch(kind, scope, after, has_ended, follow=follow)) as pages:
            async for page in pages:
                yield page

    async def story(self, workflow: int, token: str = "", limit: int = 1000) -> WatchPage:
        return await self._story(WatchPage, workflow, token, limit)

    async def past_events(self, workflow: int, token: str = "", limit: int = 1000) -> EventBatch:
        return await self._story(EventBatch, workflow, token, limit)

    async def _story(self, kind: type[P], workflow: int, token: str, limit: int) -> P:
        reign, after = self.lead(), position_of(token) or (0, 0)
        if workflow:
            await self._check_exists(reign, workflow)
        return await reign.publisher.story(kind, Scope(workflow), after, limit)

    @staticmethod
    async def _check_exists(reign: LeaderTerm, workflow: int) -> None:
        if not await reign.names.handle(workflow):
            raise Refusal(f"there is no workflow {workflow}", code="not_found", field="ref")

    # --------------------------------------------------------------------------------------------------- for tasks

    async def check(self, attempt: AttemptId) -> None:
        reign = self.lead()
        await reign.commits.at_rest()
        if not reign.state.is_live(attempt):
            await reign.commits.settled()  # a decision that may still be lost must not end a running program
            raise _superseded(attempt)

    async def inputs(self, attempt: AttemptId) -> TaskInputs:
        await self.check(attempt)
        reign = self.lead()
        if workflows.has_cache(reign.state, attempt):
            await reign.inbox.tell(InputsRead(attempt))  # first: what it knows counts, whatever happens
        found = TaskInputs(**workflows.task_inputs(reign.state, attempt))
        await reign.commits.settled()
        return found

    async def checkpoint(self, attempt: AttemptId, restart: int = 0) -> dict[str, Any] | None:
        await self.check(attempt)
        reign = self.lead()
        found = reign.state.current(attempt)
        if found is None:
            raise _superseded(attempt)
        _, _, item, _ = found
        saved = item.checkpoint
        await reign.commits.settled()
        return reign.ephemeral.agree(attempt, restart, saved) if restart else saved

    async def progress(self, attempt: AttemptId, rank: int, values: dict[str, Any]) -> None:
        await self.check(attempt)
        self.lead().ephemeral.progressed(attempt, rank, values, self._parts.clock.wall_ms())

    async def heartbeat(self, attempt: AttemptId, rank: int) -> str:
        await self.check(attempt)
        reign = self.lead()
        reign.ephemeral.alive(attempt, self._parts.clock.wall_ms())
        found = reign.state.current(attempt)
        if found is None:
            return ""
        _, _, _, running = found
        cause = running.stop_cause
        if cause is None:
            return ""
        await reign.commits.settled()
        return cause.kind

    async def barrier(self, attempt: AttemptId, rank: int, name: str) -> BarrierState:
        await self.check(attempt)
        reign = self.lead()
        found = reign.state.current(attempt)
        if found is None:
            raise _superseded(attempt)
        _, _, _, running = found
        replicas = len(running.places)
        if not 0 <= rank < replicas:
            raise Refusal(f"rank {rank} of {replicas} replicas", field="rank")
        barrier, is_new = reign.ephemeral.arrive(attempt, rank, name, replicas, running.exited)
        if is_new:  # ranks that wait arrive again and again: that is no sign of life
            reign.ephemeral.alive(attempt, self._parts.clock.wall_ms())
        return await barrier.passed()

    # ---------------------------------------------------------------------------------------------------- the daemon

    async def status(self) -> DaemonPage:
        reign, settings = self.reign, self._parts.settings.daemon
        page = DaemonPage(
            version=ffd.__version__,
            role=self._role(),
            leader_address=self.leader.told if self.leader else "",
            epoch=self.leader.epoch if self.leader else 0,
            runtime=settings.runtime,
            store=settings.store,
            pid=os.getpid(),
            started_at_ms=self._started_at_ms,
            degraded=self.obstacle,
        )
        if reign is None:
            return page
        return msgspec.structs.replace(
            page,
            epoch=reign.epoch,
            leader_address=self.address,
            commit_number=reign.commits.durable,
            workflow_count=len(reign.state.workflows),
            ready_count=reign.ready_count(),
            running_count=reign.state.reserved_count,
            degraded=reign.degraded,
        )

    def _role(self) -> Any:
        if self.is_stopping:
            return "stopping"
        if self.reign is not None:
            return "leader"
        return "standby" if self.leader is not None else "starting"

    def metrics(self) -> str:
        return self._metrics.text()

    def _show_gauges(self) -> None:
        def spaces(reign: LeaderTerm) -> list[NodeSpace]:
            return reign.state.space.order

        def gauge(name: str, text: str, read: Callable[[LeaderTerm], int]) -> None:
            self._metrics.gauge(name, text, lambda: read(self.reign) if self.reign else 0)

        gauge("ffd_leading", "1 while this daemon leads", lambda reign: 1)
        gauge("ffd_degraded", "1 while the storage is full", lambda reign: int(bool(reign.degraded)))
        gauge("ffd_inbox_depth", "Inputs that wait for the writer", lambda reign: len(reign.inbox))
        gauge("ffd_live_workflows", "Workflows in memory", lambda reign: len(reign.state.workflows))
        gauge("ffd_live_items", "Live items and waiting tasks", lambda reign: reign.state.item_count)
        gauge("ffd_ready_items", "Items that wait for room", lambda reign: reign.ready_count())
        gauge("ffd_reserved_attempts", "Attempts that hold room", lambda reign: reign.state.reserved_count)
        gauge("ffd_nodes", "Nodes of the inventory", lambda reign: len(reign.state.space.nodes))
        gauge("ffd_closed_nodes", "Nodes that take no new work", lambda reign: reign.state.space.shut_count)
        gauge("ffd_gpus", "GPUs of the inventory", lambda reign: sum(one.node.gpu_count for one in spaces(reign)))
        gauge("ffd_free_gpus", "GPUs wholly free", lambda reign: sum(max(one.whole_count, 0) for one in spaces(reign)))
        gauge("ffd_stale_reports", "Reports of superseded attempts", lambda reign: reign.state.stale_count)
        gauge("ffd_watchers", "Open watch streams", lambda reign: len(reign.publisher))
        gauge("ffd_timers", "Timers set", lambda reign: len(reign.timers))
        gauge("ffd_launch_backlog", "Attempts that wait for a launcher", lambda reign: len(reign.launcher))


def _superseded(attempt: AttemptId) -> Refusal:
    return Refusal(f"{attempt.label()} is no longer the current attempt", code="superseded")
