"""The API types of `ffd stack`."""

from typing import Annotated, Literal

from msgspec import Meta

from ffd.core.pages import Page

__all__ = ["Number", "StackFrame", "StackGroup", "StackKind", "StackMember", "StackReport"]

Number = Annotated[int, Meta(ge=-1, lt=1 << 31)]
StackKind = Literal["main", "child", "thread"]


class StackFrame(Page, frozen=True, kw_only=True):
    """One function call in a stack."""

    file: str  # relative to the task's directory, the standard library or `site-packages`, if it is inside one
    line: Number
    function: str
    source: str = ""  # the text of the line as it is now, if the file is readable


class StackMember(Page, frozen=True, kw_only=True):
    """A thread that has the stack of its group."""

    replica: Number = 0
    rank: Number = 0  # the process's $RANK, as under torchrun, or else its replica; -1 for a launcher of ranks
    pid: Number = 0  # 0 if the replica could not be inspected
    thread: Number = 0  # the system's thread ID, which equals `pid` for the main thread; 0 if unknown


class StackGroup(Page, frozen=True, kw_only=True):
    """Threads that have the same stack, or that have none for the same reason.

    Attributes:
        kind: `main` for the main thread of a rank, `child` for the main thread of a process that a rank started, and
            `thread` for any other thread.
        frames: The calls, outermost first.
        problem: Why there are no frames.
    """

    kind: StackKind
    members: tuple[StackMember, ...]
    frames: tuple[StackFrame, ...] = ()
    problem: str = ""


class StackReport(Page, frozen=True, kw_only=True):
    """The stacks of a running attempt.

    Attributes:
        ref: The task or item, such as `train.3/eval[2]`.
        nodes: The node of each replica.
        groups: Ordered by kind, and then with the smallest group first.
        omitted_count: The number of further groups that did not fit in the response.
        roles: The gang role of each replica, if the task has gang roles. A group then has members of one role only.
    """

    ref: str
    attempt: int
    nodes: tuple[str, ...] = ()
    groups: tuple[StackGroup, ...] = ()
    omitted_count: int = 0
    roles: tuple[str, ...] = ()
