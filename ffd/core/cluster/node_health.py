"""Node health: cordon, drain, and automatic quarantine after repeated failures (a circuit breaker).

    open ── cordon ──► cordoned ── uncordon ──► open
    open ── failures ──► quarantined ── timeout ──► on probation ── one success ──► open
                              ▲                          │
                              └────── one failure ───────┘

A single GPU goes through the same quarantine cycle while the rest of its node stays open. Each repeated quarantine
lasts twice as long as the previous one. `cluster.failure_history` decides which failures count. Operators cordon nodes
manually. A drain cordons a node and also stops its tasks (see `core.handlers.cluster.drain`).

Hardware can also *rest* for a short time, which is independent of this cycle (see `core.handlers.faults.rests`).

A node's health record is its *mark*, and `quarantine` is "closed" there while the node is quarantined. Health records
are keyed by node name, so a lost node still has its record when it rejoins. The records change only when the state is
loaded or an event is applied.
"""

from collections.abc import Collection, Sequence
from typing import Literal

import msgspec
from msgspec.structs import replace

from ffd.core.model import NODE_CAUSES, Attempt, AttemptId, Cause, Node, Timer
from ffd.core.policy import Policy
from ffd.core.row_parts.rest import Rest

MAX_HEALTH_RECORDS = 100_000  # maximum number of health records
MAX_FAILURES = 100  # Failures remembered per node. The quarantine threshold must not exceed this.
MAX_ERROR_LINE_CHARS = 200
MAX_DOUBLINGS = 20  # maximum number of times that the quarantine duration doubles
NO_GPU = -1  # in place of a GPU index, for the node itself


class GpuMark(msgspec.Struct, frozen=True, array_like=True):
    """The health record of a GPU that is in quarantine or on probation."""

    until_at_ms: int  # when the quarantine ends; 0 during probation
    rounds_count: int  # consecutive quarantines without a success in between
    why: str


class PlannedDrain(msgspec.Struct, frozen=True, array_like=True):
    """A drain that an operator has scheduled. The fields are those of the `Drain` command."""

    at_ms: int
    grace_ms: int | None
    by: str
    why: str


class NodeMark(msgspec.Struct, frozen=True, omit_defaults=True):
    """The health record of one node. The default value describes a healthy node and is not stored.

    Cordon, quarantine and rest are independent. A node accepts work only while it has none of them.
    """

    cordoned: bool = False
    draining: bool = False  # whether the node's tasks were asked to stop
    by: str = ""  # the user who cordoned the node
    why: str = ""  # the reason for the cordon
    cordoned_at_ms: int = 0
    quarantine: Literal["", "closed", "probation"] = ""
    until_at_ms: int = 0  # when the quarantine ends
    rounds_count: int = 0  # consecutive quarantines without a success in between
    failures: tuple[int, ...] = ()  # timestamps, oldest first
    lost_at_ms: int = 0  # when the node was last lost
    last: str = ""  # the kind of the most recent failure
    evidence: str = ""  # the failures that led to the quarantine, if `failures` does not describe them
    gpus: dict[int, GpuMark] = {}  # by GPU index
    planned_drain: PlannedDrain | None = None
    rests: dict[int, Rest] = {}  # by GPU index, or `NO_GPU`

    @property
    def quarantined_gpus(self) -> tuple[int, ...]:
        return tuple(sorted(index for index, gpu in self.gpus.items() if gpu.until_at_ms))

    @property
    def withheld_gpus(self) -> tuple[int, ...]:
        """The single GPUs that are quarantined or rest."""
        return tuple(sorted({*self.quarantined_gpus, *self.rests} - {NO_GPU}))

    @property
    def is_out_of_service(self) -> bool:
        return self.cordoned or self.quarantine == "closed"

    @property
    def is_closed(self) -> bool:
        """Whether the node is cordoned, quarantined or resting, and so accepts no new work."""
        return self.is_out_of_service or NO_GPU in self.rests

    @property
    def is_restricted(self) -> bool:
        """Whether the record affects scheduling, and so must not be evicted."""
        return self.is_closed or bool(self.gpus or self.rests) or self.planned_drain is not None


UNMARKED = NodeMark()


class Health:
    """The health records by node name. A node without a record is healthy."""

    __slots__ = ("marks", "resting")

    def __init__(self) -> None:
        self.marks: dict[str, NodeMark] = {}
        self.resting: dict[str, None] = {}  # the nodes whose records have a rest

    def mark(self, node: str) -> NodeMark:
        return self.marks.get(node, UNMARKED)

    def set(self, node: str, mark: NodeMark) -> tuple[str, ...]:
        """Store a node's health record, and return the names of the nodes whose records changed.

        The number of records is limited, because cloud nodes keep appearing under new names. Above
        `MAX_HEALTH_RECORDS`, one record is deleted, and its node is included in the result. Among the nodes that are
        neither cordoned nor quarantined, the one whose last failure is the oldest loses its record.
        """
        if mark.rests:
            self.resting[node] = None
        else:
            self.resting.pop(node, None)
        if mark == UNMARKED:
            self.marks.pop(node, None)
            return (node,)
        is_new = node not in self.marks
        self.marks[node] = mark
        if not is_new or len(self.marks) <= MAX_HEALTH_RECORDS:
            return (node,)
        evictable = (record for record in self.marks.items() if not record[1].is_restricted)
        oldest = min(evictable, key=lambda record: (record[1].failures[-1:], record[0]), default=None)
        if oldest is None:
            return (node,)
        del self.marks[oldest[0]]
        return (node, oldest[0])

    def rests(self) -> list[Rest]:
        return [rest for node in self.resting for rest in self.marks[node].rests.values()]

    def quarantined(self) -> list[str]:
        """Return the names of the quarantined nodes, in the order in which their records were created."""
        return [node for node, mark in self.marks.items() if mark.quarantine == "closed"]


# ---------------------------------------------------------------------------------------------------- State transitions


def cordoned(mark: NodeMark, by: str, why: str, is_draining: bool, at_ms: int) -> NodeMark:
    mark = replace(mark, planned_drain=None) if is_draining else mark
    since = mark.cordoned_at_ms if mark.cordoned else at_ms
    return replace(mark, cordoned=True, draining=is_draining or mark.draining, by=by, why=why, cordoned_at_ms=since)


def failed(mark: NodeMark, kind: str, at_ms: int) -> NodeMark:
    failures = (*mark.failures, at_ms)[-MAX_FAILURES:]
    return replace(mark, failures=failures, last=kind, lost_at_ms=at_ms if kind == "node-lost" else mark.lost_at_ms)


def quarantined(mark: NodeMark, until_at_ms: int, gpus: Sequence[int] = (), evidence: str = "") -> NodeMark:
    """Return a node's health record after the given GPUs, or else the whole node, were quarantined."""
    if gpus:
        gpu = GpuMark(until_at_ms, min(rounds_count(mark, gpus) + 1, MAX_DOUBLINGS), evidence)
        return replace(mark, gpus=mark.gpus | dict.fromkeys(gpus, gpu))
    rounds = min(mark.rounds_count + 1, MAX_DOUBLINGS)
    return replace(mark, quarantine="closed", until_at_ms=until_at_ms, rounds_count=rounds, evidence=evidence)


def with_rest(mark: NodeMark, gpus: Sequence[int], rest: Rest | None) -> NodeMark:
    """Return a node's health record with the rest of the given GPUs, or else of the whole node, set or removed."""
    keys = gpus or (NO_GPU,)
    others = {gpu: other for gpu, other in mark.rests.items() if gpu not in keys}
    return replace(mark, rests=others if rest is None else others | dict.fromkeys(keys, rest))


def on_probation(mark: NodeMark, gpus: Sequence[int] = ()) -> NodeMark:
    if gpus:
        return replace(mark, gpus=mark.gpus | {index: replace(mark.gpus[index], until_at_ms=0) for index in gpus})
    return replace(mark, quarantine="probation", until_at_ms=0)


def proven(mark: NodeMark, gpus: Sequence[int] = ()) -> NodeMark:
    """Return a node's health record with its failures and quarantine cleared, after an attempt succeeded there.

    If `gpus` is given, only their records are cleared. A cordoned node stays cordoned.
    """
    if gpus:
        return replace(mark, gpus={index: gpu for index, gpu in mark.gpus.items() if index not in gpus})
    return replace(mark, quarantine="", until_at_ms=0, rounds_count=0, failures=(), lost_at_ms=0, last="", evidence="")


# ----------------------------------------------------------------------------------------------------- Quarantine rules


def blamed_node(health: Health, attempt: Attempt, cause: Cause) -> str:
    """Return the name of the node that is responsible for an attempt's failure, or "" if no node is.

    The loss of a node counts as one failure, however many attempts were running on it. Once the loss has been recorded,
    the result is therefore "" for the node's other attempts.
    """
    if cause.kind not in NODE_CAUSES or not cause.node:
        return ""
    if cause.kind == "node-lost" and attempt.admitted_at_ms < health.mark(cause.node).lost_at_ms:
        return ""
    return cause.node


def proven_nodes(health: Health, attempt: Attempt) -> list[str]:
    """Return the nodes of a successful attempt that are on probation, and that have thus proved healthy again.

    A node is on probation from the end of its quarantine until an attempt succeeds there or it is quarantined again.
    """
    nodes = dict.fromkeys(place.node for place in attempt.places)
    return [node for node in nodes if health.mark(node).quarantine == "probation"]


def quarantine_ms(
    health: Health, node: str, inventory: Collection[str], policy: Policy, at_ms: int, failures_count: int | None = None
) -> int:
    """Return how long to quarantine a node that has just failed, or 0 to leave its state unchanged.

    `failures_count` is the number of failures that count against the node. By default, all of its infrastructure
    failures within `quarantine_window_ms` count.

    At most `quarantine_nodes_percent` of the nodes are quarantined, so the cluster cannot shut itself down. When more
    nodes fail, the likely cause is something that they share, such as an image or a disk.
    """
    mark = health.mark(node)
    if mark.quarantine == "closed":
        return 0
    closed = sum(name in inventory for name in health.quarantined())
    if (closed + 1) * 100 > len(inventory) * policy.quarantine_nodes_percent:
        return 0
    if failures_count is None:
        failures_count = sum(failure > at_ms - policy.quarantine_window_ms for failure in mark.failures)
    if mark.quarantine != "probation" and failures_count < policy.quarantine_failures_count:
        return 0
    return length_ms(mark, (), policy)


def rounds_count(mark: NodeMark, gpus: Sequence[int]) -> int:
    """Return how many times in a row the given GPUs, or else the whole node, have been quarantined."""
    if not gpus:
        return mark.rounds_count
    return max((gpu.rounds_count for index, gpu in mark.gpus.items() if index in gpus), default=0)


def length_ms(mark: NodeMark, gpus: Sequence[int], policy: Policy) -> int:
    """Return the duration of the next quarantine of the given GPUs, or else of the whole node."""
    return min(policy.quarantine_ms << rounds_count(mark, gpus), longest_ms(policy))


def longest_ms(policy: Policy) -> int:
    """Return the maximum duration of a quarantine."""
    return max(policy.quarantine_ms, policy.quarantine_max_ms)


def end_at_ms(mark: NodeMark, policy: Policy, now_ms: int) -> int:
    """Return when a node's quarantine ends, which may be in the past.

    If the stored time is further away than the maximum duration, the clock must have been set back. The quarantine then
    ends immediately.
    """
    return mark.until_at_ms if mark.until_at_ms <= now_ms + longest_ms(policy) else now_ms


def closed_text(mark: NodeMark) -> str:
    """Describe why a node is cordoned, quarantined or resting, or return "" if it accepts work."""
    rest = mark.rests.get(NO_GPU)
    return out_of_service_text(mark) or (f"resting after {rest.evidence}" if rest is not None else "")


def out_of_service_text(mark: NodeMark) -> str:
    """Describe why a node is cordoned or quarantined, or return "" if it is neither."""
    reasons = []
    if mark.cordoned:
        status = "drained" if mark.draining else "cordoned"
        reasons.append(status + (f" by {mark.by}" if mark.by else "") + (f": {mark.why}" if mark.why else ""))
    if mark.quarantine == "closed":
        reasons.append(f"quarantined after {failures_text(mark)}")
    return "; ".join(reasons)


def failures_text(mark: NodeMark) -> str:
    if mark.evidence:
        return mark.evidence
    count = len(mark.failures)
    return f"{count} infrastructure failure{'' if count == 1 else 's'} (most recent: {mark.last})"


def gpus_text(gpus: Sequence[int]) -> str:
    return f"GPU{'s' if len(gpus) > 1 else ''} {', '.join(map(str, gpus))}"


def gpus_out_of_service(mark: NodeMark, node: Node) -> tuple[int, ...]:
    """Return the indices of the node's GPUs that are quarantined or lost."""
    if not mark.gpus:
        return node.lost_gpus
    return tuple(sorted({*mark.quarantined_gpus, *node.lost_gpus}))


def quarantined_gpus_text(mark: NodeMark) -> str:
    """Describe the node's quarantined GPUs, or return "" if it has none."""
    by_reason: dict[str, list[int]] = {}
    for index in mark.quarantined_gpus:
        by_reason.setdefault(mark.gpus[index].why, []).append(index)
    return "; ".join(f"{gpus_text(gpus)} quarantined after {why}" for why, gpus in by_reason.items())


def planned_drain_text(mark: NodeMark) -> str:
    plan = mark.planned_drain
    if plan is None:
        return ""
    return "drain scheduled" + (f" by {plan.by}" if plan.by else "") + (f": {plan.why}" if plan.why else "")


def gpu_error_line(tail: str, policy: Policy) -> str:
    """Return the last line of a failed replica's log that reports a GPU fault, or "" if there is none."""
    patterns = [pattern.casefold() for pattern in policy.gpu_error_patterns if pattern]
    lines = (line for line in reversed(tail.splitlines()) if any(pattern in line.casefold() for pattern in patterns))
    return "".join(filter(str.isprintable, next(lines, ""))).strip()[:MAX_ERROR_LINE_CHARS]


def drain_timer(node: str) -> Timer:
    return Timer("drain", quarantine_timer(node).attempt)


def node_timer(node: str) -> Timer:
    """Return the timer for a node's other deadlines, such as the end of a GPU's quarantine."""
    return Timer("node", quarantine_timer(node).attempt)


def quarantine_timer(node: str) -> Timer:
    """Return the timer that ends a node's quarantine.

    Timers are identified by an attempt ID, but this one has no attempt. It uses a placeholder with workflow ID 0 and
    the node's name as the task name. The item index must be 0, because -1 is a wildcard that would match the timers of
    every node.
    """
    return Timer("quarantine", AttemptId(0, node, 0, 0))
