"""Load a finished workflow from stored rows into a temporary `State` object, to display or retry the workflow.

The daemon loads large workflows in a thread. The work is split into small batches so that other threads can acquire the
GIL in between. Do not compile this module with mypyc, because compiled loops do not release the GIL.
"""

from collections.abc import Callable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from ffd.core.limits import Limits
from ffd.core.model import Rows
from ffd.core.spec import Spec, Task
from ffd.core.state.apply import State
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.spec_rows import MARK

BATCH_SIZE: Final = 1_000  # item rows per batch
LARGE_BYTES: Final = 1 << 20  # larger specs are decoded task by task to avoid blocking other threads
EMPTY_ARRAY: Final = msgspec.msgpack.encode([])

_decode_task = msgspec.msgpack.Decoder(Task).decode


def load_ended(rows: Rows, limits: Limits) -> State:
    """Build a state that contains only the finished workflows in `rows`.

    This empties `rows.items` in batches, because freeing a million rows at once would block other threads.
    """
    state = State(limits)
    _preload_large_specs(state, rows.specs)
    state.adopt_tasks(rows)  # loads the remaining specs, the workflows and their tasks

    while rows.items:
        count = min(BATCH_SIZE, len(rows.items))
        batch = dict(rows.items.popitem() for _ in range(count))
        state.adopt_items(batch)

    # The tasks' counts of unfinished, failed and cancelled items are not stored.
    for live in state.workflows.values():
        for name, task in live.tasks.items():
            state.count_items(live, name, task)
    return state


def _preload_large_specs(state: State, specs: Mapping[str, bytes]) -> None:
    """Add to `state` the workflow definitions (specs) that would block other threads if decoded in one call."""
    for digest, blob in specs.items():
        is_plain_msgpack = not blob.startswith(MARK)  # the compact form has its own decoder in `spec_rows`
        if is_plain_msgpack and len(blob) > LARGE_BYTES:
            state.dags[digest] = Dag(_decode_spec_incrementally(blob))


def _decode_spec_incrementally(blob: bytes) -> Spec:
    """Decode a spec one task at a time. The result is the same as decoding it in one call."""
    encoded_fields = msgspec.msgpack.decode(blob, type=dict[str, msgspec.Raw])
    tasks = _decode_tasks(encoded_fields.pop("tasks", EMPTY_ARRAY))
    finally_tasks = _decode_tasks(encoded_fields.pop("finally_tasks", EMPTY_ARRAY))

    # The other fields are small, so decode them together, as a spec that has no tasks.
    blob_without_tasks = msgspec.msgpack.encode({**encoded_fields, "tasks": ()})
    spec = msgspec.msgpack.decode(blob_without_tasks, type=Spec)
    return replace(spec, tasks=tasks, finally_tasks=finally_tasks)


def _decode_tasks(array: bytes | msgspec.Raw) -> tuple[Task, ...]:
    encoded_tasks = msgspec.msgpack.decode(array, type=list[msgspec.Raw])
    return tuple([_decode_task(task) for task in encoded_tasks])


def view_and_free[T](view: Callable[[State], T], state: State) -> T:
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
