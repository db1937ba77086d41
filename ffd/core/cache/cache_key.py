"""What an item does: the texts of its task with their expressions filled in, and a key for all of it.

Two items with the same key did the same, so the result of one stands for the other (`cache`):

    project, directory             where it was submitted from, if the runtime sees files there
    DOES, texts                    what the document says it does, in plain values
    item                           its place and value, unless the texts name `item` or `matrix`
    files                          digests of what `cache.files` names
    needs                          whose results it has before it (`document.cache.counts_by_run`)
    inputs                         of a program that asked for them: all params, all outputs of what its task needs

`cache.key` stands for the texts, needs and inputs; then workflows with the same name share results. Called by `launch`
and `reuse`. Never here: which results there are (`results`).
"""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Final, cast

import msgspec

from ffd.core.document.cache import ITEM, RUN_DIR, counts_by_run, mentions, names_used
from ffd.core.expr import ExprError
from ffd.core.spec import Task
from ffd.core.workflow.expr_context import Values, output_values
from ffd.core.workflow.live import LiveTask, LiveWorkflow

# argv, arguments of a call, environment, files, working directory, path of checkpoints
Texts = tuple[tuple[str, ...], dict[str, Any], dict[str, str], dict[str, str], str, str]
DOES: Final = ("name", "kind", "script", "function", "image", "outputs", "volumes", "secrets")  # fields without texts
AFTER_FAILURE: Final = frozenset({"failed", "allowed", "blocked", "cancelled"})  # ends, as in `failure`
KEY_BYTES: Final = 16
_encode = msgspec.msgpack.Encoder(order="deterministic").encode


def texts_of(live: LiveWorkflow, task: LiveTask, item: int, shared: dict[str, str]) -> Texts:
    """`shared`: as in Values.files. Raises ExprError."""
    if task.vertex.has_expressions:
        return _evaluated(task.vertex.spec, Values(live, task.vertex.spec, item), shared)
    return _literal(task.vertex.spec)


def _literal(task: Task) -> Texts:
    """What the document says, of a task that mentions no expression: most do not."""
    checkpoint = task.checkpoint
    path = checkpoint.path if checkpoint is not None else ""
    return cast(Texts, (task.argv, task.with_, task.env, task.files, task.workdir, path))


def _evaluated(task: Task, values: Values, shared: dict[str, str]) -> Texts:
    """The same with its expressions filled in, and its bindings in its environment."""
    env = {name: values.string(text) for name, text in task.env.items()}
    env.update((name, values.source_string(source)) for name, source in task.bindings.items())
    return (
        tuple(values.string(text) for text in task.argv),
        values.deep(task.with_),
        env,
        values.files(shared),
        values.string(task.workdir),
        values.string(task.checkpoint.path) if task.checkpoint else "",
    )


# ------------------------------------------------------------------------------------------------------------- keys


class TaskFingerprint(msgspec.Struct, gc=False):
    """What all items of a task share. `digest` b"": no other result stands for theirs, nor theirs for others. `inputs`:
    digest of all that a program may ask for; b"" = nobody needed it yet."""

    digest: bytes
    names_item: bool
    inputs: bytes = b""


def task_fingerprint(live: LiveWorkflow, task: LiveTask) -> TaskFingerprint:
    """Of a task with `cache`. That of many items is kept."""
    name = task.vertex.spec.name
    if len(task.items) == 1:
        return _deed(live, task)
    if live.deeds is None:
        live.deeds = {}
    if name not in live.deeds:
        live.deeds[name] = _deed(live, task)
    found: TaskFingerprint = live.deeds[name]
    return found


def item_cache_key(live: LiveWorkflow, deed: TaskFingerprint, name: str, item: int, shared: dict[str, str]) -> str:
    """The key of one item; "" when it has to run, and its result is for nobody else. `shared`: as in Values.files."""
    task = live.tasks[name]
    spec = task.vertex.spec
    if not deed.digest or spec.cache is None:
        return ""
    values = Values(live, spec, item)
    try:
        if spec.cache.key:
            texts: Any = [values.string(text) for text in spec.cache.key]
        else:
            texts = texts_of(live, task, item, shared)
        own = (item, values.binding()) if spec.is_fanout and not deed.names_item else None
        does = _encode((texts, own))
    except (ExprError, ValueError, OverflowError):
        return ""  # it fails by itself, or holds what no row could
    return blake2b(deed.digest + does, digest_size=KEY_BYTES).hexdigest()


def with_inputs(live: LiveWorkflow, deed: TaskFingerprint, name: str, item: int, key: str) -> str:
    """The key of an item whose program asked for its inputs, from that of one whose program did not."""
    spec = live.tasks[name].vertex.spec
    if spec.cache is None or spec.cache.key or not key:
        return key
    if not deed.inputs:
        needs = sorted(need.task for need in spec.needs if live.tasks[need.task].row.state == "succeeded")
        seen = (live.row.params, [(need, output_values(live, need)) for need in needs])
        deed.inputs = blake2b(_encode(seen), digest_size=KEY_BYTES).digest()
    own = _encode(Values(live, spec, item).binding())
    return blake2b(key.encode() + deed.inputs + own, digest_size=KEY_BYTES).hexdigest()


def _deed(live: LiveWorkflow, task: LiveTask) -> TaskFingerprint:
    spec, row = task.vertex.spec, live.row
    assert spec.cache is not None
    names_item = any(name.startswith(("item", "matrix.")) for name in names_used(spec))
    is_bound = any(live.tasks[need.task].end in AFTER_FAILURE for need in spec.needs)  # to this workflow
    if not spec.cache.key:
        names_item = names_item and not mentions(spec, ITEM)
        is_bound = is_bound or mentions(spec, RUN_DIR)
    if is_bound or not all(map(row.file_digests.get, spec.cache.files)):
        return TaskFingerprint(b"", names_item)
    files = [(path, row.file_digests[path]) for path in sorted(spec.cache.files)]
    if spec.cache.key:
        head: Any = ("key", row.project, row.name, spec.name, files)
    else:
        gang = (spec.gang.replicas, spec.gang.min_replicas, spec.gang.launcher, spec.gang.success)
        does = [getattr(spec, field) for field in DOES]
        head = ("all", row.project, row.base_dir, does, gang, files, _needs(live, spec))
    return TaskFingerprint(blake2b(_encode(head), digest_size=KEY_BYTES).digest(), names_item)


def _needs(live: LiveWorkflow, spec: Task) -> list[Any]:
    """Whose results it has before it, by task: of each item the attempt that made them."""
    workflow, found = live.row.id, []
    for name in sorted(need.task for need in spec.needs if counts_by_run(need, spec, live.dag.tasks)):
        task = live.tasks[name]
        origins = [
            (workflow, name, number if task.vertex.spec.is_fanout else -1, item.number)
            if (made := item.origin) is None
            else (made.workflow, made.task, made.item, made.attempt)
            for number, item in enumerate(task.items)
        ]
        found.append((name, task.row.state, origins))
    return found
