"""Compile a task's `cache` field, identify the inputs of its cache key, and warn about caching mistakes.

The two most common mistakes are:

- A cached task depends on an uncached task, which runs every time. The cached task then runs every time too,
  unless it reads only plain output values from the dependency and those values are unchanged.
- A cached task runs `python train.py`, but `cache.files` does not list train.py. Editing the script then does not
  invalidate the cached result.

`ffd.core.cache.cache_key` uses this module to compute cache keys at run time.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence

from msgspec import UNSET

from ffd.compiler.cache_arguments import VERSION_HINT, expressions_in_data, uncovered_arguments
from ffd.compiler.diagnostics import Diagnostics, Path, quote
from ffd.compiler.interpolation import TextReader
from ffd.compiler.raw import RawCache
from ffd.compiler.scalars import InvalidScalar, duration_ms, is_file_path
from ffd.core.expr import references
from ffd.core.packed_env import entry_values, not_confidential
from ffd.core.roles import role_tasks
from ffd.core.spec import Cache, Need, Spec, Task, Template, Text
from ffd.core.text import some

PER_RUN_NAMES = ("run.id", "run.handle", "run.scheduled_at")  # Expression variables that differ in every run.
ITEM, RUN_DIR = "FFD_ITEM", "FFD_RUN_DIR"  # The item's index, and a directory deleted with the workflow.
_OUTPUT = re.compile(r"tasks\.(\w+)\.(?:succeeded\.)?(?:outputs|artifacts)\.(\w+)")


def read_cache(name: str, raw: bool | RawCache, path: Path, texts: TextReader) -> Cache | None:
    """Validate the `cache` field of the task `name`, and return its settings, or None if caching is disabled."""
    if not isinstance(raw, RawCache):
        return Cache() if raw else None
    faults = texts.faults
    key = () if raw.key is UNSET else tuple(raw.key)
    files = () if raw.files is UNSET else tuple(raw.files)
    if (raw.key is not UNSET and not key) or (raw.files is not UNSET and not files):
        faults.add(path, "`cache.key` and `cache.files` cannot be empty: add an entry or remove the field")
    for index, file in enumerate(files):
        if file != "." and not is_file_path(file.removesuffix("/")):
            message = f"expected a path inside the directory you submit from, e.g. train.py or src, got {quote(file)}"
            faults.add((*path, "files", index), message, hint="for a file elsewhere, name it in the command instead")
        elif "${{" in file:
            message = f"expected a path without expressions, got {quote(file)}"
            faults.add(
                (*path, "files", index),
                message,
                hint="list the parent directory, or move the expression to `cache.key`",
            )
        elif "*" in file:
            hint = "list the directory instead, which covers every file in it"
            faults.add((*path, "files", index), f"expected a path, got the glob pattern {quote(file)}", hint=hint)
    ttl_ms = 0
    if raw.ttl is not UNSET:
        try:
            ttl_ms = duration_ms(raw.ttl)
        except InvalidScalar as error:
            faults.add((*path, "ttl"), error.message, hint=error.hint)
    key_parts = tuple([texts.text(name, word, (*path, "key", index)) for index, word in enumerate(key)])
    version = _read_version(name, raw, (*path, "version"), texts)
    files = tuple([posixpath.normpath(file) for file in files])
    rerun_on_change = None if raw.rerun_on_change is UNSET else raw.rerun_on_change
    return Cache(key_parts, files, ttl_ms, version, rerun_on_change=rerun_on_change)


def _read_version(name: str, raw: RawCache, path: Path, texts: TextReader) -> str:
    if raw.version is UNSET:
        return ""
    if raw.key is not UNSET:
        hint = "remove `key` to keep the task's arguments in the cache key, or add the version to `key`"
        texts.faults.add(path, "`cache.version` cannot be combined with `cache.key`", hint=hint, key=True)
    version = texts.text(name, raw.version, path)
    if isinstance(version, str) and version:
        return version
    hint = "the values that the task uses are already part of the cache key"
    texts.faults.add(path, f"expected a string without expressions, such as v1, got {quote(raw.version)}", hint=hint)
    return ""


def cache_file_paths(spec: Spec) -> tuple[str, ...]:
    """Return the paths that the workflow's tasks list in `cache.files`, without duplicates."""
    tasks = (*spec.tasks, *spec.finally_tasks)  # The resolver of a Python environment is cached in both sections.
    return tuple(dict.fromkeys(path for task in tasks if task.cache is not None for path in task.cache.files))


def tasks_with_files(spec: Spec) -> tuple[str, ...]:
    """Return the names of the tasks that enable caching and declare a file artifact.

    The daemon must check that these files still exist before it reuses a cached result.
    """
    return tuple(task.name for task in spec.tasks if task.cache is not None and has_file_artifacts(task))


def has_file_artifacts(task: Task) -> bool:
    """Return whether the task declares an artifact that stays at its `path`."""
    return any(map(task.is_file_artifact, task.outputs))


# ----------------------------------------------------------------------------------------------------- Cache key inputs


def sources(task: Task) -> Iterator[str]:
    """Yield the text of each expression that contributes to the task's cache key, e.g. `params.lr`."""
    if task.cache is not None and task.cache.key:
        yield from _expressions_in(task.cache.key)
    else:
        yield from template_sources(task)


def template_sources(task: Task) -> Iterator[str]:
    """Yield the text of each expression in the task's script, arguments, environment, files and paths."""
    if task.role_programs:
        yield from (source for each in role_tasks(task) for source in template_sources(each))
        return
    yield from task.bindings.values()
    yield from _expressions_in(
        (*task.argv, *entry_values(task.env), *task.files.values(), *task.file_names.values(), task.workdir)
    )
    yield from expressions_in_data(task.with_)
    if task.checkpoint is not None:
        yield from _expressions_in((task.checkpoint.path,))


def _expressions_in(texts: Sequence[Text]) -> Iterator[str]:
    for text in texts:
        if isinstance(text, Template):
            yield from text.expressions


def mentions(task: Task, variable: str) -> bool:
    """Return whether the name of the environment variable `variable` appears in the task's definition.

    The search covers the script, arguments, `with`, environment values, file contents and working directory.
    """
    if task.role_programs:
        return any(mentions(each, variable) for each in role_tasks(task))
    texts = (*task.argv, str(task.with_), *entry_values(task.env), *task.files.values(), task.workdir)
    parts = (part for text in texts for part in ((text,) if isinstance(text, str) else text.parts[::2]))
    return variable in task.script or any(variable in part for part in parts)


def names_used(task: Task) -> frozenset[str]:
    """Return the expression variables, such as `params.lr`, that the task's cache key depends on.

    Use the set only for membership tests, because its order is not deterministic.
    """
    return frozenset(name for source in sources(task) for name in references(source))


def requires_same_result(need: Need, task: Task, tasks: Mapping[str, Task], indirect: Sequence[str] = ()) -> bool:
    """Return whether the cached result of `task` becomes invalid whenever its dependency `need` runs again.

    This is normally true. The exception is an uncached dependency from which `task` reads only plain output values,
    such as numbers. The cached result then stays valid for as long as those values are unchanged. URIs and artifacts
    are not plain values, because the data that they point to can change. `indirect` is as for `outputs_read`.
    """
    parent = tasks[need.task]
    if parent.cache is not None or parent.is_workflow:
        return True
    outputs = outputs_read(task, parent, indirect)
    return not outputs or any(parent.outputs[name] == "uri" or parent.is_artifact(name) for name in outputs)


def input_sources(task: Task) -> list[str]:
    """Return the expressions of the task's cache key and of its `foreach`."""
    foreach_sources = task.foreach.expressions if isinstance(task.foreach, Template) else ()
    return [*sources(task), *foreach_sources]


def outputs_read(task: Task, parent: Task, indirect: Sequence[str] = ()) -> list[str]:
    """Return the names of the outputs and artifacts that `task` reads from its dependency `parent`.

    Only reads in the task's cache key or `foreach` count. For example, `tasks.fit.outputs.loss` gives `loss` if
    `parent` is `fit`. `indirect` lists more such variables, which the task reads through a sub-workflow's `outputs`.
    """
    names = [name for source in input_sources(task) for name in references(source)]
    matches = filter(None, map(_OUTPUT.match, [*names, *indirect]))
    return [match[2] for match in matches if match[1] == parent.name and match[2] in parent.outputs]


# ------------------------------------------------------------------------------------------------------------- Warnings


def check_caches(tasks: Sequence[Task], path: Path, faults: Diagnostics) -> None:
    """Warn about tasks that could reuse a stale cached result or can never get a cache hit."""
    if not any(task.cache is not None for task in tasks):
        return
    by_name = {task.name: task for task in tasks}
    for task in tasks:
        if task.cache is None:
            continue
        task_path = (*path, task.name)
        per_run_name = next((name for name in PER_RUN_NAMES if name in names_used(task)), "")
        if per_run_name:
            message = f"`cache` has no effect because the task uses `{per_run_name}`, which is different in every run"
            faults.add(
                task_path,
                message,
                hint="set `cache.key` to the values that determine the result",
                key=True,
                warning=True,
            )
        if task.cache.key:
            _check_arguments(task, task_path, faults)
            continue
        if mentions(task, RUN_DIR):
            message = f"`cache` has no effect because the task uses {RUN_DIR}, which is deleted with the workflow"
            hint = "write results to a permanent location, or set `cache.key` to the values that determine the result"
            faults.add(task_path, message, hint=hint, key=True, warning=True)
        if any(not_confidential(each.env) for each in role_tasks(task)):
            message = "`cache` has no effect because the result may depend on a secret that is not confidential"
            hint = "pass the value as a param, or set `cache.key` to the values that determine the result"
            faults.add(task_path, message, hint=hint, key=True, warning=True)
        _check_needs(task, by_name, task_path, faults)


def _check_arguments(task: Task, where: Path, faults: Diagnostics) -> None:
    """Warn if a function's argument can vary between runs while the task's `cache.key` stays the same."""
    names = [
        f"`{argument.name}`"
        for argument in uncovered_arguments(task)
        if any(variable.startswith(("params.", "tasks.")) for variable in argument.variables)
    ]
    if names:
        message = f"`cache.key` does not cover the argument {some(names)}, so another value reuses the same result"
        faults.add(where, message, hint=VERSION_HINT, key=True, warning=True)


def _check_needs(task: Task, tasks: Mapping[str, Task], where: Path, faults: Diagnostics) -> None:
    for need in task.needs:
        if need.task in tasks and not tasks[need.task].is_workflow and has_uncached_dependency(need, task, tasks):
            warn_of_uncached_dependency(task, need, where, faults)
            return


def has_uncached_dependency(need: Need, task: Task, tasks: Mapping[str, Task]) -> bool:
    """Return whether `task` can never get a cache hit because its dependency `need` runs every time."""
    return tasks[need.task].cache is None and requires_same_result(need, task, tasks)


def warn_of_uncached_dependency(task: Task, need: Need, where: Path, faults: Diagnostics) -> None:
    """Warn that an uncached dependency makes the task's `cache` setting ineffective."""
    task_suffix = "" if where[-1] == task.name else f" on `{task.name}`"
    message = (
        f"`cache` has no effect{task_suffix} because the dependency `{need.task}` is not cached and runs every time"
    )
    hint = "add `cache: true` to the dependency, or set `cache.key` to the values that determine the result"
    faults.add(where, message, hint=hint, key=True, warning=True)


def is_covered(path: str, files: Sequence[str]) -> bool:
    """Return whether `files` lists `path` or one of its parent directories.

    The entry `train` also matches `train.py`, because a Python module can be a directory or a file.
    """
    names = {path, path.removesuffix(".py")}
    return any(file == "." or name == file or name.startswith(f"{file}/") for file in files for name in names)
