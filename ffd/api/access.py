"""What one caller reaches: the engine, seen through its Principal. Both transports do everything through an Access.

A caller sees the workflows of its projects; anything else does not exist for it, in errors too. Never here: whether a
verb is permitted at all (`authz`), encoding, submits (`submission`).
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from hashlib import sha256
from typing import Any, TypeVar, get_args

import msgspec

from ffd.api.authz import permitted
from ffd.api.engine import Engine
from ffd.api.limits import ApiLimits, check_name, natural, over, page_size
from ffd.api.logs import LogQuery
from ffd.core.commands import (
    Approve,
    Cancel,
    Cordon,
    Done,
    Drain,
    NodesMarked,
    Resume,
    Retry,
    SetPriority,
    Suspend,
    Uncordon,
)
from ffd.core.document.scalars import LONGEST_MS
from ffd.core.handlers.tenants import refuse_path
from ffd.core.model import AttemptId, WorkflowState
from ffd.core.pages import (
    DrainPage,
    Explain,
    HoldPage,
    ItemPage,
    NodeDetail,
    NodePage,
    QueuePage,
    RetryPage,
    TaskPage,
    WorkflowPage,
)
from ffd.core.spec import Spec
from ffd.core.views import public_events, workflows
from ffd.errors import Refusal
from ffd.plugins.ports import ListQuery, Principal, is_within
from ffd.protocol.shapes import Caller, EventBatch, WatchPage

ALL = "*"
VERSIONS = (0, public_events.VERSION)  # of events: as the daemon has them, and public ones
STATES = get_args(WorkflowState)
Marking = TypeVar("Marking", Cordon, Uncordon, Drain)
Control = TypeVar("Control", Cancel, Suspend, Resume, Retry, SetPriority, Approve)


class Change(msgspec.Struct, frozen=True):
    """A mended document for a workflow that exists, and the params given with it."""

    spec: Spec | None = None
    params: dict[str, Any] = {}


class Access(msgspec.Struct, frozen=True):
    """One caller, for one call."""

    engine: Engine
    principal: Principal
    limits: ApiLimits

    # ------------------------------------------------------------------------------------------------- what it may

    @property
    def sees_all(self) -> bool:
        return "admin" in self.principal.granted or ALL in self.principal.projects

    @property
    def team(self) -> str:
        """Whom it shares limits with: all callers with the same projects; one that sees all is a team by itself."""
        return self.principal.name if self.sees_all else " ".join(self.scopes)

    def may_use(self, project: str) -> bool:
        """One of its projects, or below one: projects are a tree, as quotas are."""
        return self.sees_all or any(is_within(project, scope) for scope in self.scopes)

    @property
    def scopes(self) -> list[str]:
        """Its projects with all that is below them, none twice."""
        own = dict.fromkeys(f"{project}/" for project in self.principal.projects)
        return [scope for scope in own if not any(scope != other and scope.startswith(other) for other in own)]

    def check_project(self, project: str) -> str:
        """A project that something is to be put into. Refusal: forbidden, invalid."""
        if not project or refuse_path(project) is not None:  # each project is a tenant
            raise Refusal(f"not a project's name: {project[:80]!r}", field="project", hint="write team/project")
        if not self.may_use(project):
            projects = ", ".join(self.principal.projects)
            hint = f"name one of yours with --project or FFD_PROJECT: {projects}" if projects else ""
            raise Refusal(
                f"{self.principal.name} may not use the project {project}", code="forbidden", field="project", hint=hint
            )
        return project

    @property
    def attempt(self) -> AttemptId:
        """Of a task's token; `authz.permit` has seen to it that there is one."""
        assert self.principal.attempt is not None
        return self.principal.attempt

    def caller(self) -> Caller:
        """What a client may show and offer."""
        projects = (ALL,) if self.sees_all else self.principal.projects
        one = self.principal
        return Caller(one.name, one.granted, projects, permitted(one), one.groups)

    # --------------------------------------------------------------------------------------------------- workflows

    async def locate(self, ref: str, project: str = "", *, to_change: bool = False) -> int:
        """The workflow that `ref` names among those this caller sees; a number names one whatever the `project`.
        `to_change`: as in Engine.resolve. Refusal: not_found, conflict (ambiguous)."""
        check_name(ref, "ref", self.limits)
        check_name(project, "project", self.limits)
        if ref.isdecimal():
            project = ""
        if self.sees_all and not project:
            return await self.engine.resolve(ref, to_change=to_change)
        scopes = [project] if project else self.scopes
        if not scopes or not self.may_use(scopes[0]):  # to ask for none would be to ask for all
            raise Refusal(f"there is no workflow {ref!r}", code="not_found", field="ref")
        return await self.engine.resolve(ref, *scopes, to_change=to_change)

    async def workflow(self, ref: str, project: str = "") -> WorkflowPage:
        return await self.engine.workflow(await self.locate(ref, project))

    async def workflows(self, query: ListQuery) -> list[WorkflowPage]:
        """Newest first, over all projects this caller sees unless the query names one. `ref` of each names it alone."""
        pages = await self._listed(query)
        shared = await self.engine.shared_handles(pages, *(() if self.sees_all else self.scopes))
        return [msgspec.structs.replace(page, ref=str(page.id) if page.id in shared else page.handle) for page in pages]

    async def _listed(self, query: ListQuery) -> list[WorkflowPage]:
        query = self._checked(query)
        if self.sees_all:
            return await self.engine.workflows(query)
        if query.project:
            return await self.engine.workflows(query) if self.may_use(query.project) else []
        found = []
        for scope in self.scopes:
            found += await self.engine.workflows(msgspec.structs.replace(query, project=scope))
        return sorted(found, key=lambda page: -page.id)[: query.limit]

    async def live_workflows(self, query: ListQuery, order: str, skip: int) -> list[WorkflowPage]:
        """Those that have not ended, in an order of `core.views.workflows`."""
        query = self._checked(query)
        if order not in workflows.ORDERS:
            hint = f"one of {', '.join(workflows.ORDERS)}"
            raise Refusal(f"there is no order {order[:80]!r}", field="order", hint=hint)
        return await self.engine.live_workflows(query, self._scopes_of(query.project), order, natural(skip, "skip"))

    def _checked(self, query: ListQuery) -> ListQuery:
        for state in query.states:
            if state not in STATES:
                raise Refusal(f"there is no state {state[:80]!r}", field="state", hint=f"one of {', '.join(STATES)}")
        return msgspec.structs.replace(query, limit=page_size(query.limit, self.limits))

    async def tasks(self, ref: str, project: str, after: str, limit: int) -> list[TaskPage]:
        size = page_size(limit, self.limits)
        return await self.engine.tasks(await self.locate(ref, project), check_name(after, "after", self.limits), size)

    async def items(
        self, ref: str, project: str, task: str, after: int, limit: int, history: bool = False
    ) -> list[ItemPage]:
        size, name = page_size(limit, self.limits), check_name(task, "task", self.limits)
        return await self.engine.items(await self.locate(ref, project), name, max(after, -1), size, history=history)

    async def attempts(self, ref: str, project: str, task: str, item: int) -> list[AttemptId]:
        return await self.engine.attempts(
            await self.locate(ref, project), check_name(task, "task", self.limits), natural(item, "item")
        )

    async def spec(self, ref: str, project: str) -> dict[str, Any]:
        return await self.engine.spec(await self.locate(ref, project))

    async def why(self, ref: str, project: str, task: str, item: int, what_if: Sequence[str] = ()) -> Explain:
        """What others have is told only as far as this caller sees it (S23)."""
        for text in what_if:
            check_name(text, "what_if", self.limits)
        projects = None if self.sees_all else frozenset(filter(self.may_use, await self.engine.projects()))
        workflow = await self.locate(ref, project)
        return await self.engine.why(workflow, check_name(task, "task", self.limits), max(item, -1), projects, what_if)

    async def control(self, kind: type[Control], ref: str, project: str, key: str, **arguments: Any) -> Done:
        """Cancel, suspend, resume, retry, set the priority. Idempotent by `key`, within the workflow's project."""
        check_name(key, "key", self.limits)
        page = await self.engine.workflow(await self.locate(ref, project, to_change=True))
        payload = msgspec.json.encode([kind.__name__, page.id, sorted(arguments.items())])
        command = kind(
            by=self.principal.name,
            project=page.project,
            key=key,
            payload_digest=sha256(payload).hexdigest(),
            workflow=page.id,
            **arguments,
        )
        answer = await self.engine.ask(command)
        assert isinstance(answer, Done)
        return answer

    async def retry(self, ref: str, project: str, key: str, change: Change | None, may_lose: bool = False) -> Done:
        """Run again what went wrong and all behind it, perhaps with a mended document. Idempotent by `key`."""
        if change is None:
            return await self.control(Retry, ref, project, key)
        arguments = {"mended": change.spec, "given": change.params, "may_lose": may_lose}
        return await self.control(Retry, ref, project, key, **arguments)

    async def approve(
        self, ref: str, project: str, key: str, task: str, *, reject: bool = False, reason: str = ""
    ) -> Done:
        """Let a task start that waits for a person, or fail it. Refusal (forbidden) says who may."""
        check_name(reason, "reason", self.limits)
        return await self.control(
            Approve,
            ref,
            project,
            key,
            task=check_name(task, "task", self.limits),
            reject=reject,
            reason=reason,
            groups=self.principal.groups,
            is_admin="admin" in self.principal.granted,
        )

    async def given_params(self, ref: str, project: str) -> dict[str, Any]:
        """Params of a workflow that are not at their default."""
        page = await self.engine.workflow(await self.locate(ref, project, to_change=True))
        declared = (await self.engine.spec(page.id)).get("params", ())
        defaults = {param["name"]: param.get("default") for param in declared if not param.get("required")}
        return {name: value for name, value in page.params.items() if (name, value) not in defaults.items()}

    async def project_of(self, ref: str, project: str) -> str:
        """The project that a workflow belongs to."""
        return (await self.engine.workflow(await self.locate(ref, project, to_change=True))).project

    async def preview_retry(self, ref: str, project: str, change: Change | None) -> RetryPage:
        change = change or Change()
        return await self.engine.preview_retry(
            await self.locate(ref, project, to_change=True), change.spec, change.params
        )

    # ------------------------------------------------------------------------------------------------ events, queue

    async def watch(
        self, ref: str, project: str, token: str, *, version: int = 0, scope: str = "", follow: bool = True
    ) -> AsyncIterator[WatchPage | EventBatch]:
        """Subscribe; the caller iterates (and closes) what this returns. `ref` "" = all that this caller sees, or of it
        the project `scope` (as in ports.is_within)."""
        check_name(token, "token", self.limits)
        _check_version(version)
        watch = self.engine.events if version else self.engine.watch
        if ref:
            return watch(await self.locate(ref, project), token, follow=follow)
        return watch(0, token, projects=self._scopes_of(scope), follow=follow)

    def _scopes_of(self, scope: str) -> tuple[str, ...]:
        """The projects that are meant, for the engine; () = everything. Refusal: forbidden."""
        if scope:
            self.check_project(scope.removesuffix("/"))
            return (scope,)
        if self.sees_all:
            return ()
        if not self.scopes:  # to ask for none would be to ask for all
            raise Refusal(f"{self.principal.name} may not use any project", code="forbidden", field="scope")
        return tuple(self.scopes)

    async def story(
        self, ref: str, project: str, token: str, limit: int, *, version: int = 0
    ) -> WatchPage | EventBatch:
        """Past events of one workflow; `ref` "" = of all and of the cluster: requires access to all projects."""
        check_name(token, "token", self.limits)
        _check_version(version)
        size = page_size(limit, self.limits)
        if not ref and not self.sees_all:
            hint = "name a workflow, or watch from the token 0.0"
            raise Refusal("the event log of all requires all projects", code="forbidden", field="ref", hint=hint)
        read = self.engine.past_events if version else self.engine.story
        return await read(await self.locate(ref, project) if ref else 0, token, size)

    async def queue(self, project: str = "") -> list[QueuePage]:
        """Of one project, or of all: what the caller may not see is in its place without names, neighbours as one."""
        if project and not self.may_use(project):
            return []
        pages = await self.engine.queue(project)
        if project or self.sees_all:
            return pages
        found: list[QueuePage] = []
        for page in pages:
            if not page.project or self.may_use(page.project):  # without one: the last, for all that come later
                found.append(page)
            elif found and not found[-1].project:
                together = found[-1].waiting_count + page.waiting_count
                found[-1] = msgspec.structs.replace(found[-1], waiting_count=together)
            else:
                count = page.waiting_count
                found.append(
                    QueuePage(position=page.position, project="", gang="", waiting_count=count, head="", reason="")
                )
        return found

    # --------------------------------------------------------------------------------------------------------- nodes

    async def nodes(self, after: str = "") -> list[NodePage]:
        """By name, from behind `after`; a short page is the last."""
        return await self.engine.nodes(check_name(after, "after", self.limits), self.limits.page_count)

    async def node(self, name: str) -> NodeDetail:
        """What others hold there is told as one, without names."""
        page = await self.engine.node(check_name(name, "name", self.limits))
        own = tuple(hold for hold in page.holds if self.may_use(hold.project))
        others = [hold for hold in page.holds if not self.may_use(hold.project)]
        if not others:
            return page
        gpus = tuple(sorted(gpu for hold in others for gpu in hold.gpus))
        together = HoldPage(replica_count=sum(hold.replica_count for hold in others), gpus=gpus)
        return NodeDetail(node=page.node, holds=(*own, together))

    async def preview_drain(self, nodes: Sequence[str], labels: Mapping[str, str], grace_ms: int | None) -> DrainPage:
        self._check_selection(nodes, labels)
        return await self.engine.preview_drain(tuple(nodes), dict(labels), _grace(grace_ms))

    async def mark_nodes(
        self, kind: type[Marking], nodes: Sequence[str], labels: Mapping[str, str], key: str, **arguments: Any
    ) -> NodesMarked:
        """Cordon, uncordon, drain. Idempotent by `key`."""
        check_name(key, "key", self.limits)
        self._check_selection(nodes, labels)
        _grace(arguments.get("grace_ms"))
        payload = msgspec.json.encode([kind.__name__, sorted(nodes), sorted(labels.items()), sorted(arguments.items())])
        command = kind(
            by=self.principal.name,
            project="",
            key=key,
            payload_digest=sha256(payload).hexdigest(),
            nodes=tuple(nodes),
            labels=dict(labels),
            **arguments,
        )
        answer = await self.engine.ask(command)
        assert isinstance(answer, NodesMarked)
        return answer

    def _check_selection(self, nodes: Sequence[str], labels: Mapping[str, str]) -> None:
        if len(labels) > self.limits.labels_count:
            raise over("labels_count", "a selection has more labels than", self.limits.labels_count)
        for text in (*nodes, *labels, *labels.values()):
            check_name(text, "nodes", self.limits)

    async def log_query(self, ref: str, project: str, **query: Any) -> LogQuery:
        check_name(query["task"], "task", self.limits)
        return LogQuery(workflow=await self.locate(ref, project), **query)


def _check_version(version: int) -> None:
    if version not in VERSIONS:
        hint = f"one of {', '.join(map(str, VERSIONS))}"
        raise Refusal(f"there are no events of version {version}", code="unsupported", field="version", hint=hint)


def _grace(grace_ms: int | None) -> int | None:
    if grace_ms is not None and natural(grace_ms, "grace_ms") > LONGEST_MS:
        raise Refusal(f"grace_ms is {grace_ms}, expected at most {LONGEST_MS} (10 years)", field="grace_ms")
    return grace_ms
