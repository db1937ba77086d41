"""Compute the cache key of a task instance (item) from its command, environment, files and upstream results.

Items with the same cache key can share a result. The key is a hash of:

* The project, and the submission directory if the runtime can access files there.
* The task definition: `HASHED_FIELDS`, the gang settings, and the fields that `render_task` evaluates.
* The item's index and fan-out values, unless the task's expressions already use `item` or `matrix`.
* The digests of the files in `cache.files`.
* The IDs of the attempts that produced the upstream results, so that rerunning a dependency changes the key.
  `document.cache.requires_same_result` exempts some dependencies.
* All params and upstream outputs, if the program read its inputs through the SDK.

If the task sets its own `cache.key`, that value is hashed instead of the directory, the definition, the upstream
attempts and the inputs read through the SDK. Results are then shared between workflows with the same name.

Changing what this module hashes invalidates all existing cached results.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Final, cast

import msgspec

from ffd.core.document.cache import ITEM, RUN_DIR, mentions, names_used, requires_same_result
from ffd.core.expr import ExprError
from ffd.core.spec import Task
from ffd.core.workflow.expr_context import ExprContext, late_params, output_values
from ffd.core.workflow.live import LiveTask, LiveWorkflow

# (argv, function arguments, environment, files, working directory, checkpoint path)
RenderedTask = tuple[tuple[str, ...], dict[str, Any], dict[str, str], dict[str, str], str, str]
# The task fields that contain no expressions and are hashed as they are.
HASHED_FIELDS: Final = ("name", "kind", "script", "function", "image", "outputs", "volumes", "secrets")
# A task does not use the cache if one of its dependencies has one of these outcomes (see `workflow.outcomes`).
UNCACHEABLE_OUTCOMES: Final = frozenset({"failed", "allowed", "blocked", "cancelled"})
KEY_BYTES: Final = 16
_encode = msgspec.msgpack.Encoder(order="deterministic").encode


def render_task(live: LiveWorkflow, task: LiveTask, item: int, shared: dict[str, str]) -> RenderedTask:
    """Evaluate the expressions in the arguments, environment, files and paths of one task instance (item).

    `item` is the instance's index. Pass the same `shared` dict for all items of a task, so that a file that is the same
    for every item is rendered only once. Raise `ExprError` if an expression fails.
    """
    if task.vertex.has_expressions:
        return _evaluate_fields(task.vertex.spec, ExprContext(live, task.vertex.spec, item), shared)
    return _literal_fields(task.vertex.spec)


def _literal_fields(task: Task) -> RenderedTask:
    """Return a task's arguments, environment, files and paths unchanged. The task must contain no expressions."""
    checkpoint = task.checkpoint
    path = checkpoint.path if checkpoint is not None else ""
    return cast(RenderedTask, (task.argv, task.with_, task.env, task.files, task.workdir, path))


def _evaluate_fields(task: Task, values: ExprContext, shared: dict[str, str]) -> RenderedTask:
    """Evaluate the expressions in a task's arguments, environment, files and paths.

    A shell script receives the values of its `${{ }}` expressions as extra environment variables.
    """
    env = {name: values.string(text) for name, text in task.env.items()}
    env.update((name, values.source_string(source)) for name, source in task.bindings.items())
    return (
        tuple(values.string(text) for text in task.argv),
        values.render_json(task.with_),
        env,
        values.files(shared),
        values.string(task.workdir),
        values.string(task.checkpoint.path) if task.checkpoint else "",
    )


# ------------------------------------------------------------------------------------------------------------- keys


class TaskFingerprint(msgspec.Struct, gc=False):
    """The part of the cache key that is the same for all instances (items) of a task."""

    digest: bytes  # empty if the task can neither use nor produce cached results
    names_item: bool  # the task's expressions use `item` or `matrix`, so the key needs no item index
    inputs: bytes = b""  # digest of all params and upstream outputs; computed on first use


def task_fingerprint(live: LiveWorkflow, task: LiveTask) -> TaskFingerprint:
    """Return the part of the cache key that is the same for all instances (items) of the task.

    The task must have `cache` enabled. The fingerprint is computed once per fan-out.
    """
    name = task.vertex.spec.name
    if len(task.items) == 1:
        return _compute_fingerprint(live, task)
    if live.fingerprints is None:
        live.fingerprints = {}
    if name not in live.fingerprints:
        live.fingerprints[name] = _compute_fingerprint(live, task)
    fingerprint: TaskFingerprint = live.fingerprints[name]
    return fingerprint


def item_cache_key(
    live: LiveWorkflow, fingerprint: TaskFingerprint, name: str, item: int, shared: dict[str, str]
) -> str:
    """Return the cache key of a task instance (item), or "" if its result cannot be cached.

    Args:
        fingerprint: The task's fingerprint, from `task_fingerprint`.
        name: The task's name.
        item: The item's index.
        shared: A cache of rendered file contents, as for `render_task`.
    """
    task = live.tasks[name]
    spec = task.vertex.spec
    if not fingerprint.digest or spec.cache is None:
        return ""
    values = ExprContext(live, spec, item)
    try:
        if spec.cache.key:
            rendered: Any = [values.string(text) for text in spec.cache.key]
        else:
            rendered = render_task(live, task, item, shared)
        item_values = (item, values.binding()) if spec.is_fanout and not fingerprint.names_item else None
        encoded = _encode((rendered, item_values))
    except (ExprError, ValueError, OverflowError):
        return ""  # the item will fail at launch, or it has a value that cannot be encoded
    return blake2b(fingerprint.digest + encoded, digest_size=KEY_BYTES).hexdigest()


def with_inputs(live: LiveWorkflow, fingerprint: TaskFingerprint, name: str, item: int, key: str) -> str:
    """Extend a cache key with all params and upstream outputs, for a task that reads them through the SDK.

    Return `key` unchanged if it is empty or if the task defines its own `cache.key`.
    """
    spec = live.tasks[name].vertex.spec
    if spec.cache is None or spec.cache.key or not key:
        return key
    if not fingerprint.inputs:
        needs = sorted(need.task for need in spec.needs if live.tasks[need.task].row.state == "succeeded")
        inputs = (live.row.params | late_params(live, name), [(need, output_values(live, need)) for need in needs])
        fingerprint.inputs = blake2b(_encode(inputs), digest_size=KEY_BYTES).digest()
    item_values = _encode(ExprContext(live, spec, item).binding())
    return blake2b(key.encode() + fingerprint.inputs + item_values, digest_size=KEY_BYTES).hexdigest()


def _compute_fingerprint(live: LiveWorkflow, task: LiveTask) -> TaskFingerprint:
    spec, row = task.vertex.spec, live.row
    assert spec.cache is not None
    names_item = any(name.startswith(("item", "matrix.")) for name in names_used(spec))
    # A result that depends on an upstream failure or on the run directory is valid only in this workflow.
    is_run_specific = any(live.tasks[need.task].outcome in UNCACHEABLE_OUTCOMES for need in spec.needs)
    if not spec.cache.key:
        names_item = names_item and not mentions(spec, ITEM)
        is_run_specific = is_run_specific or mentions(spec, RUN_DIR)
    if is_run_specific or not all(map(row.file_digests.get, spec.cache.files)):
        return TaskFingerprint(b"", names_item)
    files = [(path, row.file_digests[path]) for path in sorted(spec.cache.files)]
    if spec.cache.key:
        parts: Any = ("key", row.project, row.name, spec.name, files)
    else:
        gang = (spec.gang.replicas, spec.gang.min_replicas, spec.gang.launcher, spec.gang.success)
        definition = [getattr(spec, field) for field in HASHED_FIELDS]
        parts = ("all", row.project, row.base_dir, definition, gang, files, _upstream_origins(live, spec))
    return TaskFingerprint(blake2b(_encode(parts), digest_size=KEY_BYTES).digest(), names_item)


def _upstream_origins(live: LiveWorkflow, spec: Task) -> list[Any]:
    """Identify the upstream results that a task's cache key covers, so that rerunning a dependency changes the key.

    Return one tuple per dependency: its name, its state, and the attempts that produced its outputs. Omit the
    dependencies that can rerun without invalidating the result (see `requires_same_result`).
    """
    workflow, dependencies = live.row.id, []
    for name in sorted(need.task for need in spec.needs if requires_same_result(need, spec, live.dag.tasks)):
        task = live.tasks[name]
        origins = [
            (workflow, name, number if task.vertex.spec.is_fanout else -1, item.number)
            if (origin := item.origin) is None
            else (origin.workflow, origin.task, origin.item, origin.attempt)
            for number, item in enumerate(task.items)
        ]
        dependencies.append((name, task.row.state, origins))
    return dependencies
