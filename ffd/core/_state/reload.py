"""Load a finished workflow from stored rows into a temporary `State` object, to display or retry the workflow.

The daemon loads large workflows in a thread. The work is split into small batches so that other threads can acquire the
GIL in between. Do not compile this module with mypyc, because compiled loops do not release the GIL.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from ffd.core._limits import Limits
from ffd.core._state.apply import State
from ffd.core._workflow.dag import Dag
from ffd.core._workflow.spec_rows import MARK
from ffd.core.model import Rows
from ffd.core.spec import Spec, Task

T = TypeVar("T")
BATCH_SIZE: Final = 1_000  # item rows per batch
LARGE_BYTES: Final = 1 << 20  # larger specs are decoded task by task to avoid blocking other threads

_decode_task = msgspec.msgpack.Decoder(Task).decode


def load_ended(rows: Rows, limits: Limits) -> State:
    """Build a state that contains only the finished workflows in `rows`.

    This empties `rows.items` in batches, because freeing a million rows at once would block other threads.
    """
    state = State(limits)
    for digest, blob in rows.specs.items():
        # `adopt_tasks` decodes the other specs: small ones, and those in the compact form that starts with `MARK`.
        if len(blob) > LARGE_BYTES and not blob.startswith(MARK):
            state.dags[digest] = Dag(_decode_spec_incrementally(blob))
    # Load the workflows and their tasks, then the items, and finally rebuild each task's item counters.
    state.adopt_tasks(rows)
    while rows.items:
        count = min(BATCH_SIZE, len(rows.items))
        state.adopt_items(dict(rows.items.popitem() for _ in range(count)))
    for live in state.workflows.values():
        for name, task in live.tasks.items():
            state.count_items(live, name, task)
    return state


def _decode_spec_incrementally(blob: bytes) -> Spec:
    """Decode a spec one task at a time. The result is the same as decoding it in one call."""
    fields = msgspec.msgpack.decode(blob, type=dict[str, msgspec.Raw])
    sections: list[tuple[Task, ...]] = []
    for name in ("tasks", "finally_tasks"):
        encoded = msgspec.msgpack.decode(fields.pop(name, b"\x90"), type=list[msgspec.Raw])  # 0x90 is an empty array
        sections.append(tuple([_decode_task(task) for task in encoded]))
    tasks, finally_tasks = sections
    rest = msgspec.msgpack.decode(msgspec.msgpack.encode({**fields, "tasks": ()}), type=Spec)
    return replace(rest, tasks=tasks, finally_tasks=finally_tasks)


def view_and_free(view: Callable[[State], T], state: State) -> T:
    """Return `view(state)`, and then free the contents of `state`, which must not be used again.

    The objects are freed in batches so that a large workflow does not block other threads.
    """
    try:
        return view(state)
    finally:
        for workflow in tuple(state.workflows):
            state.unload_workflow(workflow)
        while state.deferred_frees:
            state.deferred_frees.free()
