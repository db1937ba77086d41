"""`cache`: when an earlier result of a task counts; and what of a task is compared then, as far as the document tells.

    fetch (no `cache`)  runs each time, so what needs it runs each time, too, unless it only uses values of its outputs
    train: python train.py     what is in train.py counts only if `cache.files` names it: else a warning

Called by `tasks.py` and `compile.py`; `core/cache/cache_key.py` asks the same questions of a workflow that runs.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec import UNSET

from ffd.core.document.diagnostics import Faults, Path, quote
from ffd.core.document.interpolation import TextReader
from ffd.core.document.raw import RawCache
from ffd.core.document.scalars import InvalidScalar, duration_ms, is_file_path
from ffd.core.expr import references
from ffd.core.spec import Cache, Need, Spec, Task, Template, Text

EACH_TIME = ("run.id", "run.handle")  # names that have another value in each workflow
ITEM, RUN_DIR = "FFD_ITEM", "FFD_RUN_DIR"  # variables: an item's place; a directory that goes with its workflow
_PROGRAM = re.compile(
    r"(?<![\w./$}~-])((?:\./)?[\w-][\w./-]*\.(?:py|sh|bash|R|jl|pl|lua|js|ipynb|ya?ml|toml|cfg|ini))\b"
)
_WRITTEN = re.compile(r">\s{0,4}[\"']?$")  # before a name: it is made here
_MODULE = re.compile(r"\bpython[\d.]*\s+-m\s+([\w.]+)")
_INSTALLED = frozenset({"pip", "venv", "torch", "accelerate", "deepspeed", "pytest", "http", "json", "ipykernel", "uv"})


def read_cache(name: str, raw: bool | RawCache, path: Path, texts: TextReader) -> Cache | None:
    """None: it runs each time."""
    if not isinstance(raw, RawCache):
        return Cache() if raw else None
    faults = texts.faults
    key = () if raw.key is UNSET else tuple(raw.key)
    files = () if raw.files is UNSET else tuple(raw.files)
    if (raw.key is not UNSET and not key) or (raw.files is not UNSET and not files):
        faults.add(path, "expected at least one entry in each list of `cache`: leave out what is empty")
    for index, file in enumerate(files):
        if file != "." and not is_file_path(file.removesuffix("/")):
            message = f"expected a file or directory from where you submit, as train.py or src, got {quote(file)}"
            faults.add((*path, "files", index), message)
        elif "${{" in file:
            message = f"expected a fixed name, got {quote(file)}"
            faults.add((*path, "files", index), message, hint="name the directory, or put the value into `cache.key`")
        elif "*" in file:
            hint = "name the directory: all in it counts"
            faults.add((*path, "files", index), f"expected a name, got the pattern {quote(file)}", hint=hint)
    ttl_ms = 0
    if raw.ttl is not UNSET:
        try:
            ttl_ms = duration_ms(raw.ttl)
        except InvalidScalar as wrong:
            faults.add((*path, "ttl"), wrong.message, hint=wrong.hint)
    words = tuple([texts.text(name, word, (*path, "key", index)) for index, word in enumerate(key)])
    return Cache(words, tuple(posixpath.normpath(file) for file in files), ttl_ms)


def files_named(spec: Spec) -> tuple[str, ...]:
    """All of `cache.files`, once."""
    return tuple(dict.fromkeys(path for task in spec.tasks if task.cache is not None for path in task.cache.files))


def tasks_with_files(spec: Spec) -> tuple[str, ...]:
    """Those whose earlier results count only while their artifacts are there."""
    return tuple(task.name for task in spec.tasks if task.cache is not None and makes_files(task))


def makes_files(task: Task) -> bool:
    """Has it an artifact with a path?"""
    return any(task.is_artifact(name) and not task.lies_elsewhere(name) for name in task.outputs)


# ---------------------------------------------------------------------------------------- what is compared of a task


def sources(task: Task) -> Iterator[str]:
    """Expressions in what is compared of it."""
    if task.cache is not None and task.cache.key:
        yield from _within(task.cache.key)
        return
    yield from task.bindings.values()
    yield from _within((*task.argv, *task.env.values(), *task.files.values(), *task.file_names.values(), task.workdir))
    yield from _within_data(task.with_)
    if task.checkpoint is not None:
        yield from _within((task.checkpoint.path,))


def _within(texts: Sequence[Text]) -> Iterator[str]:
    for text in texts:
        if isinstance(text, Template):
            yield from text.expressions


def _within_data(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        if set(value) == {"$cel"}:
            yield from value["$cel"][1::2]
        else:
            for child in value.values():
                yield from _within_data(child)
    elif isinstance(value, list):
        for child in value:
            yield from _within_data(child)


def mentions(task: Task, variable: str) -> bool:
    """Does what it runs name this variable, as far as the document tells?"""
    texts = (*task.argv, *task.env.values(), *task.files.values(), task.workdir)
    parts = (part for text in texts for part in ((text,) if isinstance(text, str) else text.parts[::2]))
    return variable in task.script or any(variable in part for part in parts)


def names_used(task: Task) -> frozenset[str]:
    """As `references` gives them. Only asked, never walked."""
    return frozenset(name for source in sources(task) for name in references(source))


def counts_by_run(need: Need, task: Task, tasks: Mapping[str, Task]) -> bool:
    """Must the very result of `need` be the same? Else only values that the task uses of it. A `uri` is no value: it
    says where something is, not what."""
    parent = tasks[need.task]
    if parent.cache is not None:
        return True
    each = task.foreach.expressions if isinstance(task.foreach, Template) else ()
    used = {name for source in (*sources(task), *each) for name in references(source)}
    kinds = [kind for output, kind in parent.outputs.items() if f"tasks.{need.task}.outputs.{output}" in used]
    return not kinds or "uri" in kinds or any(name.startswith(f"tasks.{need.task}.artifacts.") for name in used)


# --------------------------------------------------------------------------------------------------------- warnings


def check_caches(tasks: Sequence[Task], path: Path, faults: Faults) -> None:
    """Where an earlier result would count although something is different, and where none ever would."""
    if not any(task.cache is not None for task in tasks):
        return
    by_name = {task.name: task for task in tasks}
    for task in tasks:
        if task.cache is None:
            continue
        where = (*path, task.name)
        always = next((name for name in EACH_TIME if name in names_used(task)), "")
        if always:
            message = f"`cache` has no effect: `{always}`, which it uses, is another one in each workflow"
            faults.add(where, message, hint="say with `cache.key` what counts", key=True, warning=True)
        if task.cache.key:
            continue
        if mentions(task, RUN_DIR):
            message = f"`cache` has no effect: what it leaves in {RUN_DIR} goes with its workflow"
            hint = "leave it where it stays, or say with `cache.key` what counts"
            faults.add(where, message, hint=hint, key=True, warning=True)
        _check_needs(task, by_name, where, faults)
        _check_files(task, where, faults)


def _check_needs(task: Task, tasks: Mapping[str, Task], where: Path, faults: Faults) -> None:
    for need in task.needs:
        if need.task in tasks and not tasks[need.task].is_workflow and has_uncached_dependency(need, task, tasks):
            warn_of_need(task, need, where, faults)
            return


def has_uncached_dependency(need: Need, task: Task, tasks: Mapping[str, Task]) -> bool:
    """Is no earlier result of `task` ever the same, because what it needs runs each time?"""
    return tasks[need.task].cache is None and counts_by_run(need, task, tasks)


def warn_of_need(task: Task, need: Need, where: Path, faults: Faults) -> None:
    whose = "" if where[-1] == task.name else f" of `{task.name}`"
    message = f"`cache`{whose} has no effect: `{need.task}`, which it needs, has none and runs each time"
    hint = "write `cache: true` there, too, or say with `cache.key` what counts"
    faults.add(where, message, hint=hint, key=True, warning=True)


def _check_files(task: Task, where: Path, faults: Faults) -> None:
    """Programs that lie where it is submitted, as far as one can tell. What an image or `files` has counts already."""
    assert task.cache is not None
    if task.image:
        return
    folder = task.workdir if isinstance(task.workdir, str) else ""
    names = [name for name in dict.fromkeys(_programs(task)) if name not in task.files]
    paths = [posixpath.normpath(posixpath.join(folder, name)) for name in names]
    missing = [path for path in paths if path[0] not in "/." and not _is_covered(path, task.cache.files)][:3]
    if missing:
        message = f"`cache` does not see what is in {' and '.join(missing)}: an earlier result counts though it changed"
        hint = f"write cache: {{files: [{', '.join((*task.cache.files, *missing))}]}}, with all that they load"
        faults.add(where, message, hint=hint, key=True, warning=True)


def _programs(task: Task) -> Iterator[str]:
    if task.function:
        yield _file_of(task.function.partition(":")[0])
        return
    words = " ".join(word if isinstance(word, str) else "${{" for word in task.argv)
    for text in (task.script, words):
        for found in _PROGRAM.finditer(text):
            if not _WRITTEN.search(text[max(0, found.start() - 6) : found.start()]):
                yield posixpath.normpath(found[1])
        yield from (_file_of(name) for name in _MODULE.findall(text) if name.partition(".")[0] not in _INSTALLED)


def _file_of(module: str) -> str:
    """Its file, or the directory of its package."""
    first, _, more = module.partition(".")
    return first if more else f"{first}.py"


def _is_covered(path: str, files: Sequence[str]) -> bool:
    """A module may also be a directory."""
    names = {path, path.removesuffix(".py")}
    return any(file == "." or name == file or name.startswith(f"{file}/") for file in files for name in names)
