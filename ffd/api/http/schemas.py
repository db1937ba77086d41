"""What HTTP requests and replies look like, beyond the pages: query strings, JSON bodies, lists. Plain structs.

Unknown names are refused. A query's field may be given several times where it is a tuple. `project` "" = any.
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta

from ffd.core.commands import NodesMarked
from ffd.core.pages import (
    DrainPage,
    EventPage,
    GpuPage,
    ItemPage,
    NodePage,
    PublicEvent,
    QueuePage,
    QuotaPage,
    SharePage,
    TaskPage,
    TenantPage,
    WorkflowPage,
)

DEFAULT_PAGE_COUNT = 100
Int = Annotated[int, Meta(ge=-(1 << 63), le=(1 << 63) - 1)]  # what a row, or another client, can hold

# ---------------------------------------------------------------------------------------------------------- queries


class Query(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """What stands after the `?`."""


class Scope(Query):
    project: str = ""


class ListWorkflows(Scope):
    name: str = ""
    state: tuple[str, ...] = ()
    by: str = ""
    before: Annotated[int, Meta(ge=0, le=(1 << 63) - 1)] = 0
    limit: Int = DEFAULT_PAGE_COUNT


class ListTasks(Scope):
    after: str = ""
    limit: Int = DEFAULT_PAGE_COUNT


class ListItems(Scope):
    after: Int = -1
    limit: Int = DEFAULT_PAGE_COUNT
    history: bool = False


class ListNodes(Query):
    after: str = ""


class OfItem(Scope):
    item: Int = 0


class OfRestart(Query):
    """Above 0: how often the processes that train together were started again. They all get the same."""

    restart: Int = 0


class Why(Scope):
    task: str = ""
    item: Int = -1
    what_if: tuple[str, ...] = ()


class Events(Scope):
    """`version` 1: public events, which keep their names; 0: as the daemon has them, which changes. `follow` false: a
    stream ends when all is given that there is."""

    token: str = ""
    limit: Int = DEFAULT_PAGE_COUNT
    version: Int = 0
    follow: bool = True


class AllEvents(Scope):
    token: str = ""
    version: Int = 0
    follow: bool = True


class LogOptions(Scope):
    """`item`, `rank`: absent means 0 for one piece (JSON) and all for a stream. `limit_bytes` is for a piece;
    `since_at_ms`, `follow` and `cursor` are for a stream."""

    item: Int | None = None
    attempt: Int = 0
    rank: Int | None = None
    offset: Int = 0
    limit_bytes: Int = 256 << 10
    since_at_ms: Int = 0
    follow: bool = True
    cursor: str = ""


class Logs(LogOptions):
    task: str = ""


class SubmitOptions(Query):
    """For a body that is a document; the JSON envelope says these inside."""

    filename: str = "<http>"
    project: str = ""
    priority: Int | None = None
    dry_run: bool = False
    no_cache: bool = False


class CancelOptions(Scope):
    now: bool = False


# ----------------------------------------------------------------------------------------------------------- bodies


class Body(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A JSON body; none at all counts as {}."""


class Envelope(Body):
    """A document with its parameters. `source` is its text, YAML or JSON. `project` wins over the document's own;
    `default_project` counts when neither is given. `documents`: the texts of workflows that it uses, by path."""

    source: str
    filename: str = "<http>"
    format: str = "auto"
    params: dict[str, Any] = {}
    project: str = ""
    priority: Int | None = None
    base_dir: str = ""
    dry_run: bool = False
    labels: dict[str, str] = {}
    default_project: str = ""
    no_cache: bool = False
    documents: dict[str, str] = {}


class CancelBody(Body):
    now: bool = False


class RetryBody(Body):
    """Nothing, or a mended document: `source` is its text. `may_lose`: tasks that succeeded may run again, or be gone,
    only because it was changed."""

    source: str = ""
    filename: str = "<http>"
    format: str = "auto"
    params: dict[str, Any] = {}
    may_lose: bool = False
    documents: dict[str, str] = {}


class ApproveBody(Body):
    """`reject`: it does not start, and fails; `reason` says why."""

    task: str
    reject: bool = False
    reason: str = ""


class PriorityBody(Body):
    priority: Int


class NodesBody(Body):
    """Which nodes: the one of the path or those named, and those that have all of `labels`."""

    nodes: tuple[str, ...] = ()
    labels: dict[str, str] = {}


class CordonBody(NodesBody):
    why: str = ""


class DrainBody(CordonBody):
    """`grace_ms`: how long each attempt may take to stop; null = its checkpoint grace. `preview`: change nothing."""

    grace_ms: Int | None = None
    preview: bool = False


class TenantBody(Body):
    """What is not there, or null, stays as it is."""

    weight: float | None = None
    enabled: bool | None = None
    parent: str | None = None


class QuotaBody(Body):
    """All quotas of the tenant: resource -> an amount (nominal, and nothing is borrowed), or an object with `nominal`
    and perhaps `borrow_max` and `lend_max`. Amounts: a number, or a size as "512Gi"."""

    quotas: dict[str, Any]


class MetricsBody(Body):
    """Progress and metrics of a task."""

    rank: Int = 0
    step: Int | None = None
    total: Int | None = None
    status: str = ""
    metrics: dict[str, float] = {}


class OutputsBody(Body):
    """Names of declared outputs, and their values."""

    outputs: dict[str, Any]


class CheckpointBody(Body):
    value: dict[str, Any]


class RankBody(Body):
    """Which replica of the gang calls."""

    rank: Int = 0


class BarrierBody(RankBody, kw_only=True):
    name: str


# ---------------------------------------------------------------------------------------------------------- replies


class WorkflowList(msgspec.Struct):
    """`next`: ask again with it as `before`; null = this was the last page."""

    workflows: list[WorkflowPage]
    next: int | None


class TaskList(msgspec.Struct):
    """`next`: ask again with it as `after`; null = this was the last page."""

    tasks: list[TaskPage]
    next: str | None


class ItemList(msgspec.Struct):
    """`next`: ask again with it as `after`; null = this was the last page."""

    items: list[ItemPage]
    next: int | None


class Attempt(msgspec.Struct):
    workflow: int
    task: str
    item: int
    attempt: int


class AttemptList(msgspec.Struct):
    """Oldest first."""

    attempts: list[Attempt]


class NodeList(msgspec.Struct):
    """`next`: ask again with it as `after`; null = this was the last page."""

    nodes: list[NodePage]
    next: str | None


class GpuList(msgspec.Struct):
    gpus: list[GpuPage]


class Drained(msgspec.Struct):
    """Which nodes were marked; or with `preview` what would be stopped."""

    marked: NodesMarked | None
    preview: DrainPage | None


class QueueList(msgspec.Struct):
    queue: list[QueuePage]


class TenantList(msgspec.Struct):
    tenants: list[TenantPage]


class QuotaList(msgspec.Struct):
    quotas: list[QuotaPage]


class ShareList(msgspec.Struct):
    shares: list[SharePage]


class EventList(msgspec.Struct):
    """`token`: ask again with it for what follows; no events = no more now."""

    events: tuple[EventPage, ...]
    token: str


class PublicEventList(msgspec.Struct):
    """What `version=1` asks for. `token`: ask again with it for what follows; no events = no more now."""

    events: tuple[PublicEvent, ...]
    token: str


class LogPiece(msgspec.Struct):
    """One piece of one replica's log. `text` is its bytes as UTF-8, wrong ones replaced; offsets count bytes."""

    attempt: int
    rank: int
    offset: int
    next_offset: int
    dropped_bytes: int
    eof: bool
    text: str


class LogText(msgspec.Struct):
    """Some lines of one replica, within an event."""

    task: str
    item: int
    attempt: int
    rank: int
    offset: int
    next_offset: int
    dropped_bytes: int
    text: str


class LogEvent(msgspec.Struct):
    """One event of a log stream; its `id` resumes behind it, for all replicas together."""

    lines: list[LogText]


class Health(msgspec.Struct):
    status: str


class Checkpoint(msgspec.Struct):
    """`value` null: there is none."""

    value: dict[str, Any] | None


class StopReason(msgspec.Struct):
    """Why the attempt is asked to stop; empty: it is not."""

    stop_reason: str
