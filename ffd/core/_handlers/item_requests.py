"""Compute the resource request of each ready item whose task has per-item `resources` or `gang.replicas`.

    ready ──► request computed ──► cache lookup ──► queued
          └─► invalid value ─────► the item fails

This runs in batches, as the first half of the stage that looks up cached results (`DeferredWork.cache_lookups`). It
runs again before each retry, because `run.oom_count` may have changed. A task stores its distinct requests once and one
byte per item, so a large sweep writes no item rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from ffd.core import events as ev
from ffd.core._document.item_requests import request_of
from ffd.core._document.scalars import InvalidScalar
from ffd.core._expr import ExprError, references, render_text
from ffd.core._handlers.cache_lookup import look_up
from ffd.core._handlers.queue_timeouts import update_feasibility
from ffd.core._handlers.step_context import StepContext
from ffd.core._queue.deferred_work import DeferredWork
from ffd.core._workflow.expr_context import ExprContext, foreach_values
from ffd.core._workflow.live import LiveWorkflow
from ffd.core.model import AttemptId, Cause
from ffd.core.spec import Request, Task, Template

MAX_REQUESTS: Final = 64  # distinct requests per task; the cost of scheduling grows with their number
ITEMS_PER_WORK_UNIT: Final = 8  # for items that reuse an evaluation; an evaluation costs a whole unit


def prepare_items(work: StepContext, live: LiveWorkflow, left: DeferredWork) -> None:
    """Move the next batch of ready items toward the queue: compute their requests, then look up cached results.

    The batch comes from `left`, the workflow's postponed work. `work.budget`, the work that this step may still do,
    limits its size. Items that do not use the cache enter the queue without a lookup.
    """
    name, numbers = left.cache_lookups[0]
    spec = live.dag.tasks[name]
    is_cached = spec.cache is not None and not live.row.no_cache
    if spec.request_fields:
        batch = numbers[: work.budget] if is_cached else numbers
        count = _compute_requests(work, live, name, batch)
        if count < len(numbers):  # Split the entry, so that only the items with computed requests continue below.
            left.cache_lookups[0] = (name, numbers[count:])
            left.cache_lookups.appendleft((name, numbers[:count]))
        if is_cached:
            work.budget = max(work.budget, count)  # finish this batch, or the next step would compute it again
    if is_cached:
        look_up(work, live, left)
    else:
        items = live.tasks[name].items
        _, batch = left.cache_lookups.popleft()
        work.state.enter_queue(live, name, [number for number in batch if items[number].state == "ready"])


def _compute_requests(work: StepContext, live: LiveWorkflow, name: str, numbers: Sequence[int]) -> int:
    """Compute the resource requests of these items until the step's budget ends. Return the number of items handled.

    Items share one evaluation if they agree in every variable that the request's expressions use. An item with an
    invalid request fails. Afterwards, recheck which of the task's requests can ever be scheduled.
    """
    task = live.tasks[name]
    spec = live.dag.tasks[name]
    names = _request_variables(spec)
    used_axes, matrix_size = _matrix_axes(spec, names)
    foreach = foreach_values(live, spec) if "item" in names else None

    requests = list(task.row.requests)
    known: dict[tuple[int, int, bytes], int | str] = {}  # an item's variables -> its request number or an error
    changed: dict[int, int] = {}  # item index -> its new request number
    count = 0
    while count < len(numbers) and (work.budget > 0 or not count):  # Always handle at least one item.
        number = numbers[count]
        count += 1
        if count % ITEMS_PER_WORK_UNIT == 0:
            work.budget -= 1
        item = task.items[number]
        if item.state != "ready" or live.is_aborted(name):
            continue
        position = 0  # the item's index in the matrix, as if each unused key had its first value
        for axis_stride, length in used_axes:
            position += number // axis_stride % length * axis_stride
        # As JSON, 1 and true differ, although Python considers them equal.
        element = msgspec.json.encode(foreach[number // matrix_size]) if foreach else b""
        key = (item.oom_count, position, element)
        result = known.get(key)
        if result is None:
            work.budget -= 1
            result = known[key] = _request_number(live, name, number, requests)
        if isinstance(result, str):
            work.budget -= 1
            attempt = AttemptId(live.row.id, name, number, item.number)
            work.emit(ev.ItemEnded(attempt, "failed", Cause("expression", result)))
        elif result != task.request_number(number):
            changed[number] = result
    if changed:
        _record_requests(work, live, name, tuple(requests[len(task.row.requests) :]), changed)
    update_feasibility(work, live, name)
    return count


def _request_variables(spec: Task) -> set[str]:
    """Return the variables, such as `item` or `matrix.size`, that the task's per-item resource expressions use."""
    names: set[str] = set()
    for text in spec.request_fields.values():
        if isinstance(text, Template):
            for source in text.expressions:
                names.update(references(source))
    return names


def _matrix_axes(spec: Task, names: set[str]) -> tuple[list[tuple[int, int]], int]:
    """Return (stride, length) for each matrix key among the variables `names`, and the number of combinations.

    A key's stride is the number of consecutive items that share one of its values. For example, with
    `matrix: {a: [1, 2], b: [1, 2, 3]}` and only `matrix.a` in `names`, the result is `([(3, 2)], 6)`.
    """
    stride = 1
    used_axes: list[tuple[int, int]] = []
    for axis in reversed(spec.matrix):
        if f"matrix.{axis}" in names:
            used_axes.append((stride, len(spec.matrix[axis])))
        stride *= len(spec.matrix[axis])
    return used_axes, stride


def _record_requests(
    work: StepContext, live: LiveWorkflow, name: str, added: tuple[Request, ...], changed: dict[int, int]
) -> None:
    """Emit the event that stores a task's new distinct requests (`added`) and assigns requests to its items.

    `changed` maps an item's index to the position of its request among the task's requests, counting from 1.
    """
    first = min(changed)
    # One byte per item, starting at the item `first`. 0 means that the item's request is unchanged.
    chosen = bytes([changed.get(number, 0) for number in range(first, max(changed) + 1)])
    work.emit(ev.RequestsComputed(live.row.id, name, added, first, chosen))


def item_request(live: LiveWorkflow, name: str, number: int) -> Request:
    """Evaluate an item's own request. Raise `ExprError` or `InvalidScalar` if a value is invalid."""
    spec = live.dag.tasks[name]
    context = ExprContext(live, spec, number)
    values = {field: render_text(text, context.evaluate_source) for field, text in spec.request_fields.items()}
    return request_of(spec, values)


def _request_number(live: LiveWorkflow, name: str, number: int, requests: list[Request]) -> int | str:
    """Evaluate an item's resource request, and return its position in `requests`, counting from 1.

    A new request is appended to `requests`. Return an error message instead if the request is invalid or the list is
    full.
    """
    try:
        request = item_request(live, name, number)
    except (ExprError, InvalidScalar) as error:
        return f"{error.message}; {error.hint}" if error.hint else error.message
    if request not in requests:
        if len(requests) == MAX_REQUESTS:
            return f"the task already has {MAX_REQUESTS} different resource requests; round the values to fewer sizes"
        requests.append(request)
    return requests.index(request) + 1
