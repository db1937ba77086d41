"""The Protocols a plugin implements: Store, Runtime, LogStore, Auth. Small on purpose.

These four list the required methods. Each optional feature is a separate Protocol, which a plugin implements by
defining its members; no inheritance is needed. `plugins.optional` supplies the default for a missing feature, so a
misspelled method is ignored at run time. To let a type checker catch that, declare what the plugin implements:

    if TYPE_CHECKING:
        _supports_demand: type[SupportsDemand] = MyRuntime

A plugin has settings of its own when its package names a struct of them in the entry points of the group
`ffd.settings`, under the name of the plugin: that is the name of its table, too. Its constructor gets them as
`settings`. Units, unknown names, wrong values and secrets are treated as in all tables (`ffd.settings`).

Never here: implementations. Called by `daemon` and `api`; implemented in `plugins/*`. What the first
three promise `ffd.testing.conformance` checks, of every implementation and every fake.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, Literal, NamedTuple, Protocol

import msgspec

from ffd.core.effects import Launch, Waiting
from ffd.core.events import AnyEvent
from ffd.core.model import AttemptId, Listing, Node, Rows
from ffd.core.reports import AnyReport
from ffd.core.storage_format import FORMAT

__all__ = [
    "FORMAT",
    "INCLUDED",
    "TASK_AUDIENCE",
    "AnyEvent",
    "AnyReport",
    "AttemptId",
    "Auth",
    "Batch",
    "Capabilities",
    "Chunk",
    "CopiedStore",
    "Credentials",
    "DeclaresCapabilities",
    "DeclaresDurability",
    "DeclaresPersistentFiles",
    "DeclaresSeparateLogs",
    "DeclaresSharing",
    "Finding",
    "Found",
    "Head",
    "Launch",
    "Lease",
    "LeaseInfo",
    "ListQuery",
    "Listing",
    "Loaded",
    "LogStore",
    "LogWriter",
    "Node",
    "Offer",
    "Page",
    "Permission",
    "Principal",
    "Reports",
    "Rows",
    "Runtime",
    "Store",
    "StoryEntry",
    "SupportsChecks",
    "SupportsDemand",
    "SupportsIdentify",
    "SupportsObstacles",
    "SupportsProjectChecks",
    "SupportsProjectStop",
    "TellDemand",
    "Verdict",
    "Waiting",
    "is_within",
]

# ---------------------------------------------------------------------------------------------------------- store


class Lease(msgspec.Struct, frozen=True):
    """Leadership over one database. `epoch` grows by one with each new holder. It lasts `ttl_ms` from the instant
    *before* the call that returned it, by the caller's own clock."""

    epoch: int
    owner: str
    ttl_ms: int


class LeaseInfo(msgspec.Struct, frozen=True):
    """Who holds the lease now, as a standby sees it. `address` is where the holder serves, an address a line; the first
    is what this machine is told to call."""

    epoch: int
    owner: str
    address: str

    @property
    def addresses(self) -> tuple[str, ...]:
        """One by one; empty when the holder serves nobody."""
        return tuple(filter(None, self.address.split("\n")))

    @property
    def told(self) -> str:
        """The first address."""
        return self.address.partition("\n")[0]


class Head(msgspec.Struct, frozen=True):
    """The last commit: number (0 = none) and chained digest."""

    number: int
    digest: bytes


class Batch(msgspec.Struct, frozen=True):
    """One commit: all of it or nothing. `number` is the previous head's plus one; `at_ms` is the instant of all its
    events. `rows` are upserts of encoded rows; `listings` go with each workflow row that changed. `events` go to the
    story in order, consecutive ones of one workflow as one entry. A meta row that is REMOVED (empty) is taken out.
    `format`: of the rows and events (`core.storage_format`); the store keeps the highest with them."""

    epoch: int
    number: int
    at_ms: int
    events: Sequence[AnyEvent]
    rows: Rows
    listings: Sequence[Listing] = ()
    format: int = FORMAT


class StoryEntry(msgspec.Struct, frozen=True):
    """Some consecutive events of one commit. `index` is the position of the first in its commit."""

    number: int
    index: int
    at_ms: int
    events: tuple[AnyEvent, ...]


class Loaded(msgspec.Struct, frozen=True):
    """Everything a reign starts from: the head, and rows of live workflows (with their specs) and all meta."""

    head: Head
    rows: Rows


def is_within(project: str, scope: str) -> bool:
    """Is it the project that `scope` names? One with a `/` at its end names all below it, too; "" names all."""
    return scope in ("", project) or (scope.endswith("/") and f"{project}/".startswith(scope))


class ListQuery(msgspec.Struct, frozen=True):
    """Keyset page of listings, newest first (descending workflow id). `before` 0 = from the newest; "" = any. `project`
    as in `is_within`. `number` with `name` finds one handle; 0 = any."""

    project: str = ""
    name: str = ""
    number: int = 0
    states: tuple[str, ...] = ()
    by: str = ""
    before: int = 0
    limit: int = 100


class Page(msgspec.Struct, frozen=True):
    """Some rows of one table, as a store gives them to another."""

    table: str
    rows: list[tuple[Any, ...]]


class Verdict(msgspec.Struct, frozen=True):
    """Result of Store.verify: `faults` in words, empty = sound."""

    commits: int
    events: int
    faults: tuple[str, ...]


class Store(Protocol):
    """Durable rows + story + lease. One writer (the lease holder); any number of readers.

    A database with a higher format than FORMAT was written by a newer version: it is refused when it is opened
    (WrongSettings, code newer_format; the hint says what to do).

    Errors: Fenced (a higher epoch exists), Unavailable (try again), Refusal(code="storage_full") from `commit` when the
    disk is full: nothing was written and the same batch may be committed later, PluginError (operator must act).
    Cancelling a caller never interrupts a commit half-way: it completes or not, and `head()` tells.

    Optional features: CopiedStore, DeclaresDurability, DeclaresSharing, SupportsChecks, SupportsProjectChecks."""

    async def hold(self, owner: str, address: str, ttl_ms: int, now_ms: int, epoch: int = 0) -> Lease | LeaseInfo:
        """Take the lease if it is free, expired by `ttl_ms` after its last renewal *as this caller measured it*, or
        renew it when `epoch` is ours. Returns Lease when we hold it, else who does. Safe to call repeatedly. An owner
        that asks without its epoch leads no more: it may get the next one at once.
        Expiry is judged by the standby's own monotonic waiting: the row carries a renewal counter, and a standby that
        saw the same counter for `ttl_ms` of its own `now_ms` (monotonic milliseconds) may take over."""
        ...

    async def release(self, lease: Lease) -> None:
        """Give the lease up so that a standby need not wait. No-op when not ours any more."""
        ...

    async def load(self, lease: Lease | None) -> Loaded:
        """Rows of live workflows and the head, as of one commit: for a new reign. Without a lease only to look: nothing
        is fenced or settled, and the writer is not held up."""
        ...

    async def commit(self, batch: Batch) -> Head:
        """Durably append one batch. Refuses (Fenced) a lower epoch inside the transaction, and a number that does not
        follow the head. Committing a batch that is already the head (same epoch, number) returns the head again."""
        ...

    async def head(self) -> Head: ...

    async def read_workflow(self, workflow: int) -> Rows:
        """All rows of one workflow, live or ended, and its spec; empty when unknown."""
        ...

    async def read_heads(self, workflows: Sequence[int]) -> dict[int, bytes]:
        """The workflow rows alone, of those that are known."""
        ...

    async def list_workflows(self, query: ListQuery) -> list[Listing]: ...

    async def read_story(self, after: tuple[int, int], workflow: int = 0, limit: int = 1000) -> list[StoryEntry]:
        """Story entries after position (commit number, event index), oldest first; `workflow` 0 = all. `limit` counts
        entries. An entry whose first index is before the position is cut."""
        ...

    async def sweep(self, now_ms: int, success_ms: int, failure_ms: int, limit: int) -> list[int]:
        """Retention: remove up to `limit` ended workflows (rows, story, specs nobody uses) older than the policy for
        their state; returns their ids. 0 = keep for ever."""
        ...

    async def verify(self) -> Verdict:
        """Check the digest chain of all commits and each stored story entry against it, and that the head is not below
        the high-water mark."""
        ...

    async def close(self) -> None: ...


class CopiedStore(Store, Protocol):
    """A store that can be copied to another, and filled by one: with all it has, as it is."""

    def pages(self) -> AsyncGenerator[Page]:
        """All there is, as of one commit: table by table, each in the order of its key. Every store gives the same."""
        ...

    async def has(self, head: Head) -> bool:
        """Is it one of the commits that this store keeps?"""
        ...

    async def fill(self, pages: AsyncIterator[Page], lease: Lease, epoch: int) -> None:
        """Put the pages of another in the place of all there is, or change nothing. Under `lease`, which ends with it;
        the next one has a higher epoch than `epoch`, too."""
        ...


# -------------------------------------------------------------------------------------------------------- runtime


class Found(msgspec.Struct, frozen=True, array_like=True, gc=False, order=True):
    """One replica that exists in reality. `ref` is the runtime's own handle (a pid, a pod uid), for people."""

    attempt: AttemptId
    rank: int
    ref: str = ""


class Offer(msgspec.Struct, frozen=True):
    """A template of the operator's: who may name it in a document, and where its tasks may run. The runtime knows what
    else it does."""

    tenants: tuple[str, ...] = ()  # projects, with all below them; () = all
    node_labels: tuple[tuple[str, str], ...] = ()  # these two are added to the task's own (`Resources`)
    tolerate: tuple[str, ...] = ()


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """What a runtime can do. Who submits a document that asks for more is warned (`api.capability_warnings`)."""

    runs_images: bool = False  # False: `image` is ignored
    has_files: bool = True  # replicas see the files of the daemon's machine: what lies beside a document, `base_dir`
    places_itself: bool = False  # the places of an order are a wish; reports say where each replica really is
    is_of_one_machine: bool = False  # only a daemon on the same machine can go on with what runs: no shared store then
    claims: tuple[str, ...] | None = None  # volume claims that documents may name (`rights`); None: it mounts none
    secrets: tuple[str, ...] | None = None  # those that documents may name (`rights`); None: it has none
    templates: dict[str, Offer] | None = None  # what documents may name as `template`; None: it is ignored
    logs: str = "files"  # the log store (a plugin of `ffd.logs`) that has what its replicas write
    keeps_logs: bool = False  # it writes the logs there, of each replica that ran one, if only an empty one
    needs_image: bool = False  # a task that names no `image` fails
    runs_functions: bool = True  # False: `call` fails
    shares_gpus: bool = True  # False: a part of a GPU cannot be had
    spans_mpi: bool = True  # False: `launcher: mpi` has one node only


TASK_AUDIENCE = "ffd.task"  # whom tokens of tasks are for
Credentials = Callable[[], dict[str, str]]  # FFD_ADDRESS and FFD_TOKEN of the attempt; made when called
TellDemand = Callable[[tuple[Waiting, ...]], Awaitable[None]]  # `SupportsDemand.demand`
Reports = list[AnyReport]  # spelled here, because inside the class `list` is a method


class Finding(NamedTuple):
    """One check of `ffd doctor`. `verdict`: ok, warn (it works, with less) or fail (a daemon will not)."""

    check: str
    verdict: Literal["ok", "warn", "fail"]
    detail: str
    hint: str = ""


class Runtime(Protocol):
    """Runs gangs. At-least-once and level-triggered: whatever is seen becomes a report; the core sorts out staleness.

    `launch` and `stop` are idempotent by (attempt, rank): launching what exists (or existed) starts nothing a second
    time but reports it again; stopping what is gone reports its exit again.

    Optional features: DeclaresCapabilities, DeclaresPersistentFiles, SupportsChecks, SupportsProjectChecks,
    SupportsDemand, SupportsIdentify, SupportsObstacles, SupportsProjectStop.

    Its constructor may ask for `logs`, the log store that its capabilities name: to write what it collects.

    A stopped attempt never starts later, also when `stop` comes before `launch`, and when the daemon dies in between.
    So something must stay behind until `forget`, which `launch` finds: a file, or where replicas are objects of an API
    the object itself: created as one that never runs, and deleted by `forget` only.

    Outputs come with the exit where the runtime can read $FFD_OUTPUT. Where it cannot, they were set through the SDK
    before, and `ReplicaExited.outputs` is empty: nothing is lost. `tail` may be empty, too: then the log has the last
    lines. `Launch.artifacts` are outputs of rank 0, each a map {uri, size, sha256}; one that is missing is an `error`.
    """

    runs_images: bool  # False: who submits a task with an `image` is warned; `capabilities` says the same, and more

    async def launch(self, order: Launch, credentials: Credentials) -> None:
        """Start all replicas, each with `credentials()` added to its environment (who starts nothing need not call it).
        Returns when the starts were attempted; each rank then yields ReplicaStarted or LaunchFailed."""
        ...

    async def stop(self, attempt: AttemptId, ranks: int, grace_ms: int, reason: str) -> None:
        """Ask (notice + TERM), wait `grace_ms` in the background, then KILL; yields ReplicaExited for each rank, also
        for ranks that do not exist. Returns at once. A shorter grace on a second call wins."""
        ...

    async def list(self) -> list[Found]:
        """Replicas that live now, sorted. Also adopts them: their exits will come from `watch`, and so do the exits of
        replicas that ended while nobody watched (until the core forgets their workflow)."""
        ...

    def watch(self) -> AsyncIterator[Reports]:
        """Reports in batches, in the order seen, for ever; one consumer. Starts with what `list` found ended.

        InventoryReported may be among them at any time: whenever nodes came, went or changed. Nobody asks `inventory`
        again while a daemon leads."""
        ...

    async def inventory(self) -> tuple[Node, ...]:
        """All nodes there are now, sorted by name. Asked once, when a daemon begins to lead."""
        ...

    async def forget(self, attempts: Sequence[AttemptId]) -> None:
        """The end of these attempts is durable: their exits need not be reported again."""
        ...

    async def close(self) -> None:
        """Stop watching; never stops a task."""
        ...


# ----------------------------------------------------------------------------------------------------------- logs


class Chunk(msgspec.Struct, frozen=True):
    """A piece of one replica's log. `offset` is where `data` starts in the stream of all bytes ever written, so
    `offset - asked offset` bytes were dropped when > 0. `next_offset` is where to read on. `eof`: nothing more now."""

    offset: int
    data: bytes
    next_offset: int
    dropped_bytes: int = 0
    eof: bool = False


class LogStore(Protocol):
    """Reads what replicas wrote. Offsets count bytes from the replica's first, for ever (also past dropped ranges).

    Optional feature: DeclaresSeparateLogs."""

    async def read(self, attempt: AttemptId, rank: int, offset: int, limit_bytes: int) -> Chunk:
        """From `offset`; negative = that many bytes before the end. An unknown log reads as empty with eof."""
        ...

    async def wait(self, attempt: AttemptId, rank: int, offset: int, timeout_ms: int) -> bool:
        """Return True as soon as there are bytes past `offset`, False after the timeout."""
        ...

    async def ranks(self, attempt: AttemptId) -> list[int]:
        """Ranks that have a log, ascending."""
        ...

    async def offset_at(self, attempt: AttemptId, rank: int, at_ms: int) -> int:
        """Where to begin for everything that was written since `at_ms` (Unix ms), and as little else as is known: the
        log's end when nothing was."""
        ...

    async def touched_at_ms(self, attempt: AttemptId) -> int:
        """When any replica of the attempt last wrote (Unix ms); 0 = never or unknown."""
        ...

    async def remove(self, workflow: int) -> None:
        """Delete all logs and files of a workflow (retention)."""
        ...


class LogWriter(Protocol):
    """A log store that is given what replicas write, by the runtime that collects it."""

    async def write(self, attempt: AttemptId, rank: int, data: bytes, at_ms: int) -> None:
        """The next bytes of this replica's log. `at_ms`: when they were written (Unix ms)."""
        ...


# ----------------------------------------------------------------------------------------------------------- auth


Permission = Literal["read", "write", "operate", "admin"]
INCLUDED: dict[Permission, tuple[Permission, ...]] = {  # what each permission brings along
    "read": ("read",),  # see workflows, their logs and events, the queue and nodes
    "write": ("read", "write"),  # submit workflows; cancel, suspend, resume, retry them, change their priority
    "operate": ("read", "operate"),  # cordon, uncordon and drain nodes
    "admin": ("read", "write", "operate", "admin"),  # all projects; tenants, quotas, and the daemon itself
}


class Principal(msgspec.Struct, frozen=True):
    """Who calls. `kind` user: `projects` are where it may use its `permissions`, with all below them ("*" = all);
    `admin` is short for the permission admin. None = read and write. kind task: bound to one attempt. `groups`: what
    documents may name to have something approved."""

    name: str
    kind: Literal["user", "task"] = "user"
    admin: bool = False
    projects: tuple[str, ...] = ("*",)
    attempt: AttemptId | None = None
    permissions: tuple[Permission, ...] | None = None
    groups: tuple[str, ...] = ()

    @property
    def granted(self) -> tuple[Permission, ...]:
        """All permissions that it has, in the order of INCLUDED; a task has none."""
        if self.kind != "user":
            return ()
        named = ("write",) if self.permissions is None else self.permissions
        found = {one for name in (*named, *(("admin",) if self.admin else ())) for one in INCLUDED[name]}
        return tuple(one for one in INCLUDED if one in found)


class Auth(Protocol):
    """Turns a bearer token (or "" with the transport's own identity) into a Principal, or raises Refusal
    (unauthenticated)."""

    async def authenticate(self, token: str, peer: str) -> Principal: ...


# ---------------------------------------------------------------------------------------------- optional features


class DeclaresCapabilities(Protocol):
    """A runtime whose capabilities differ from the defaults."""

    @staticmethod
    def capabilities(settings: Any, /) -> Capabilities:
        """Return the capabilities before an instance exists. `settings` is the plugin's settings table, or None."""
        ...


class SupportsChecks(Protocol):
    """A runtime or store that adds checks to `ffd doctor`."""

    @staticmethod
    async def checks(settings: Any, /) -> list[Finding]:
        """Check the plugin's backend. `settings` is the plugin's settings table, or None."""
        ...


class SupportsProjectChecks(Protocol):
    """A runtime or store whose `ffd doctor` checks depend on the projects."""

    @staticmethod
    async def checks(settings: Any, /, projects: tuple[str, ...] = ()) -> list[Finding]:
        """Check the plugin's backend for the daemon's projects. `projects` is empty if no daemon is running."""
        ...


class SupportsDemand(Protocol):
    """A runtime that can request more nodes, e.g. from an autoscaler or a batch system."""

    async def demand(self, waiting: tuple[Waiting, ...], /) -> None:
        """Receive all work that is waiting for capacity, in queue order.

        The daemon calls this at startup and after each change, at most once a second. Raise Unavailable to be called
        again later."""
        ...


class SupportsObstacles(Protocol):
    """A runtime that can explain why a launched attempt has not started."""

    def obstacles(self, workflow: int, /) -> dict[AttemptId, str]:
        """Return a reason for each blocked attempt of the workflow. `ffd why` shows these reasons."""
        ...


class SupportsIdentify(Protocol):
    """A runtime that gives replicas its own tokens in place of `FFD_TOKEN`."""

    async def identify(self, token: str, /) -> AttemptId:
        """Return the attempt that owns the token, which holds signed claims with `aud` set to [TASK_AUDIENCE].

        Raise Refusal with the code `unauthenticated` if the token does not belong to a known replica."""
        ...


class SupportsProjectStop(Protocol):
    """A runtime that isolates tenants, and therefore needs the project to find an attempt."""

    async def stop(self, attempt: AttemptId, ranks: int, grace_ms: int, reason: str, project: str = "") -> None:
        """Stop an attempt, like `Runtime.stop`.

        `project` is empty if the daemon no longer knows the attempt. In that case no launch request can follow."""
        ...


class DeclaresPersistentFiles(Protocol):
    """A runtime that may keep files by workflow ID outside the state directory."""

    @property
    def outlives_store(self) -> bool:
        """True if the files outlive the store, so that a new store must not reuse workflow IDs. Default: False."""
        ...


class DeclaresDurability(Protocol):
    """A store that may keep its data only in memory."""

    @property
    def is_durable(self) -> bool:
        """False if the data is lost when this process exits. Default: True."""
        ...


class DeclaresSharing(Protocol):
    """A store that several machines may use."""

    @property
    def is_shared(self) -> bool:
        """True if a daemon on another machine can become the leader. Default: False.

        Define this as a class attribute, because `ffd doctor` reads it without creating the store."""
        ...


class DeclaresSeparateLogs(Protocol):
    """A log store that may hold only some of the cluster's logs."""

    @property
    def is_apart(self) -> bool:
        """True if each head node keeps its own logs, so that a missing log may be on another node. Default: False."""
        ...
