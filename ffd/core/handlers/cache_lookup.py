"""Reuse: an item whose task has `cache` succeeds at once with the result of an earlier one that did the same.

    ready ──► its key is known ──► succeeded, with the outputs of then
          └─► it is not ─────────► the queue; when it has succeeded, its result is kept under that key

Looked up before the item enters the queue or waits for its turn, a portion in each step (`core.queue.deferred_work`).
Called by
`finish`. Never here: what makes the key (`deed`), or the index of results (`results`).
"""

from __future__ import annotations

from typing import Final

import msgspec

from ffd.core import events as ev
from ffd.core.cache.cache_key import item_cache_key, task_fingerprint, with_inputs
from ffd.core.cache.result_cache import EACH_PATH, paths_of
from ffd.core.document.cache import makes_files
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import AttemptId, Origin, Result
from ffd.core.queue.deferred_work import DeferredWork
from ffd.core.spec import Task
from ffd.core.workflow.live import LiveTask, LiveWorkflow

BYTES_OF_A_UNIT: Final = 8 << 10  # of `StepContext.room`: outputs that are copied as quickly as one item is settled


def look_up(work: StepContext, live: LiveWorkflow, left: DeferredWork) -> None:
    """The next ready items of which a result may be known."""
    name, numbers = left.recall.popleft()
    task = live.tasks[name]
    unknown = []
    for place, number in enumerate(numbers):
        if work.room <= 0:
            left.recall.appendleft((name, numbers[place:]))
            break
        work.room -= 1
        if task.items[number].state != "ready":
            continue  # it was cancelled meanwhile
        result = None if live.is_doomed(name) else _known(work, live, task, number)
        if result is None:
            unknown.append(number)
        else:
            attempt = AttemptId(live.row.id, name, number, task.items[number].number)
            work.emit(ev.ItemEnded(attempt, "succeeded", None, result))
    if unknown:
        work.state.enter_queue(live, name, unknown)


def _known(work: StepContext, live: LiveWorkflow, task: LiveTask, number: int) -> Result | None:
    """Its result, if there is one that is not too old."""
    spec, results = task.vertex.spec, work.state.results
    if not len(results) or spec.cache is None:
        return None
    deed = task_fingerprint(live, task)
    key = item_cache_key(live, deed, spec.name, number, work.contents.setdefault((live.row.id, spec.name), {}))
    found = results.find(key) or results.find(with_inputs(live, deed, spec.name, number, key))
    if found is None:
        return None
    result, size_bytes = found
    if _is_lost(live, spec, result):
        return None
    if 0 < spec.cache.ttl_ms < work.now_ms - result.origin.ended_at_ms:
        return None
    work.room -= size_bytes // BYTES_OF_A_UNIT
    return result


def _is_lost(live: LiveWorkflow, spec: Task, result: Result) -> bool:
    """Is one of its artifacts gone, or another one by now?"""
    changed = live.row.file_digests  # of these by path, and only of those that were lost to some result
    if not changed or not makes_files(spec):
        return False
    artifacts = {name: value for name, value in result.outputs.items() if spec.is_artifact(name)}
    lost = [changed[path] for path in (EACH_PATH, *paths_of(artifacts)) if path in changed]
    return any(not at_ms or int(at_ms) > result.origin.ended_at_ms for at_ms in lost)


def keep(work: StepContext, live: LiveWorkflow, task: LiveTask, attempt: AttemptId) -> None:
    """The result of an item that ran and succeeded, unless it lacks an output: that may have been bad luck."""
    spec, item, limits = task.vertex.spec, task.items[attempt.item], work.state.limits
    outputs = item.outputs or {}
    if any(name not in outputs for name in spec.outputs):
        return
    deed = task_fingerprint(live, task)
    key = item_cache_key(live, deed, spec.name, attempt.item, work.contents.setdefault((live.row.id, spec.name), {}))
    if item.has_inputs:
        key = with_inputs(live, deed, spec.name, attempt.item, key)
    origin = Origin(attempt.workflow, live.handle, attempt.task, attempt.item, attempt.attempt, work.now_ms)
    size_bytes = len(msgspec.msgpack.encode((0, Result(origin, outputs, item.warnings))))
    if key and size_bytes <= limits.results_bytes:
        work.emit(ev.ResultKept(attempt, key, work.state.results.oldest_beyond(size_bytes, limits)))
