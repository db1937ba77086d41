"""An ended workflow comes back into memory, as a state of its own: to be looked at, or for a retry, whose step then
takes it over.

The shell does so in a thread when it is large. So this goes in small pieces, between which others have the interpreter,
and is never compiled: compiled loops do not let go of it. Never here: what runs again (`again`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from ffd.core.limits import Limits
from ffd.core.model import Rows
from ffd.core.spec import Spec, Task
from ffd.core.state.apply import State
from ffd.core.workflow.dag import Dag

T = TypeVar("T")
PIECE_COUNT: Final = 1_000  # rows
LARGE_BYTES: Final = 1 << 20  # of a document: to decode a larger one at once would keep others waiting

_decode_task = msgspec.msgpack.Decoder(Task).decode


def load_ended(rows: Rows, limits: Limits) -> State:
    """The state that has only these workflows. Takes the rows of their items away: to free a million at once takes a
    while, too."""
    state = State(limits)
    for digest, blob in rows.specs.items():
        if len(blob) > LARGE_BYTES:
            state.dags[digest] = Dag(_spec_in_pieces(blob))
    state.adopt_tasks(rows)
    while rows.items:
        state.adopt_items(dict(rows.items.popitem() for _ in range(min(PIECE_COUNT, len(rows.items)))))
    for live in state.workflows.values():
        for name, task in live.tasks.items():
            state.count_items(live, name, task)
    return state


def _spec_in_pieces(blob: bytes) -> Spec:
    """As a decoder of Spec gives it, task by task."""
    fields = msgspec.msgpack.decode(blob, type=dict[str, msgspec.Raw])
    tasks, finals = (
        tuple(
            [_decode_task(task) for task in msgspec.msgpack.decode(fields.pop(name, b"\x90"), type=list[msgspec.Raw])]
        )
        for name in ("tasks", "finally_tasks")
    )
    rest = msgspec.msgpack.decode(msgspec.msgpack.encode({**fields, "tasks": ()}), type=Spec)
    return replace(rest, tasks=tasks, finally_tasks=finals)


def look_once(view: Callable[[State], T], state: State) -> T:
    """`view` of a state that nobody needs any more: it is freed here."""
    try:
        return view(state)
    finally:
        for workflow in tuple(state.workflows):
            state.let_go(workflow)
        while state.leaving:
            state.leaving.free()
