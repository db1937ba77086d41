"""Find the files that a cached task seems to read although its cache key does not cover them.

    cache: {files: [train.py]}, and train.py has `import model`       model.py
    cache: true without `code`, and the task runs `sh prep.sh`        prep.sh
    cache: true, and an argument is the existing /data/train.csv      /data/train.csv

The submission warns about each. It also records their versions in `Cache.unkeyed_files`, so that a later cache hit can
tell that one has changed (`core._cache.hit_doubts`). They count only for files that were not recorded when the task
ran, as in a pod or in an earlier release.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from hashlib import sha256
from itertools import islice
from typing import Any, NamedTuple

from msgspec.structs import replace

from ffd._host.file_changes.named_paths import KERNEL_PATHS
from ffd._portable.command_words import Word, is_source, parse_command, without_outputs
from ffd._portable.program_files import Read, used_files
from ffd.core._document.cache import RERUN_HINT, cache_file_paths, is_covered
from ffd.core._document.cache_arguments import plain_arguments
from ffd.core._document.script import command_of, written_paths
from ffd.core._packed_env import artifact_locations
from ffd.core._text import some
from ffd.core.spec import Spec, Task, Template

# These limits bound the work of a submission. What exceeds them is not examined.
TASKS_COUNT = 200
FILES_COUNT = 20  # absolute paths of each task
VERSIONS_COUNT = 40  # of the scripts and modules of each task, nearest to its command first
LISTED_COUNT = 500  # the files of a directory in `cache.files`
WARNINGS_COUNT = 5
DIGEST_CHARS = 16

_OUTPUT_NAME = re.compile(r"(?<![a-z])(o|out|output|outfile|save|dest|destination|log|logfile)(?![a-z])")
_SYSTEM_PATHS = (*KERNEL_PATHS, "/etc/", "/usr/")


class Finding(NamedTuple):
    """Files that the key of one task leaves out."""

    task: str
    versions: dict[str, str]  # by path
    warning: str


def searched_tasks(spec: Spec) -> list[Task]:
    """Return the cached tasks, except those with `cache.key`, whose authors have chosen the inputs."""
    return list(islice((task for task in spec.tasks if task.cache and not task.cache.key), TASKS_COUNT))


def unrecorded_warnings(spec: Spec) -> tuple[str, ...]:
    """Warn of `cache.rerun_on_change` in pods, which record no files, if a task can see files outside its key."""
    names = [
        task.name
        for task in spec.tasks
        if task.cache
        and task.cache.rerun_on_change
        and (task.volumes or task.template or task.cache._replaces_snapshot)
    ]
    if not names:
        return ()
    return (
        f"this runtime does not record the files of {some(names)}, so `cache.rerun_on_change` misses changed data "
        "outside the cache key; run with --no-cache after such a change",
    )


def summarize(spec: Spec, findings: Sequence[Finding], round_: int) -> tuple[Spec, tuple[str, ...]]:
    """Return `spec` with the versions that the files have in this round, and the warnings."""
    versions: dict[str, dict[str, str]] = {}
    for finding in findings:
        versions.setdefault(finding.task, {}).update(islice(finding.versions.items(), VERSIONS_COUNT))
    tasks = tuple(
        replace(task, cache=replace(task.cache, unkeyed_files=versions[task.name], unkeyed_round=round_))
        if task.cache and task.name in versions
        else task
        for task in spec.tasks
    )
    warnings = tuple(dict.fromkeys(finding.warning for finding in findings if finding.warning))
    return replace(spec, tasks=tasks), warnings[:WARNINGS_COUNT]


# ------------------------------------------------------------------------------------------------------------ imports


def listed_files(spec: Spec, base_dir: str) -> Iterator[str]:
    """Yield the entries of `cache.files`, and the paths below them."""
    for entry in cache_file_paths(spec):
        yield entry
        below = (f"{parent}/{name}" for parent, _, names in os.walk(f"{base_dir}/{entry}") for name in sorted(names))
        yield from (os.path.relpath(path, base_dir) for path in islice(below, LISTED_COUNT))


def missing_code(tasks: Sequence[Task], read_project: Read, paths: Iterable[str]) -> list[Finding]:
    """Find the code and settings that the keys leave out, starting from the commands and the listed `paths`."""
    python_files = sorted(path for path in paths if path.endswith(".py"))

    @cache
    def read(path: str) -> bytes | None:
        return None if path.startswith(("/", "../")) else read_project(path)

    @cache
    def imported_by(listed: tuple[str, ...]) -> dict[str, str]:
        modules = [Word(path) for path in python_files if is_covered(path, listed)][:LISTED_COUNT]
        return used_files(modules, read, limit=2 * LISTED_COUNT)

    search = cache(used_files)
    findings = []
    for task in tasks:
        assert task.cache is not None
        if task.cache.version or "." in task.cache.files:
            continue
        workdir = task.workdir if isinstance(task.workdir, str) else ""
        words = without_outputs(parse_command(command_of(task)))
        origins = search(tuple(words), read, workdir, limit=2 * VERSIONS_COUNT) | imported_by(task.cache.files)
        written = written_paths(task)
        versions = {}
        for path in origins:
            if path in written or is_covered(path, task.cache.files):
                continue
            content = read(path)
            if content and (is_source(path) or content.startswith(b"#!")):
                versions[path] = sha256(content).hexdigest()[:DIGEST_CHARS]
        warning = ""
        indirect = [path for path in versions if origins[path]]  # The compiler has warned about the others.
        if indirect and task.cache.files and not task.cache.rerun_on_change:
            origin = origins[indirect[0]]
            verb = "imports" if origin.endswith(".py") else "uses"
            warning = (
                f"{origin} {verb} {some(indirect)}, which `cache.files` lacks, so an edit there does not "
                "invalidate the cached result; add what the task depends on to `cache.files`"
            )
        if versions:
            findings.append(Finding(task.name, versions, warning))
    return findings


# ----------------------------------------------------------------------------------------------------- absolute paths


def absolute_arguments(spec: Spec, tasks: Sequence[Task], params: Mapping[str, Any]) -> list[tuple[Task, list[str]]]:
    """Return the absolute paths that each task receives, except those that seem to be written by the workflow.

    A path is taken for an output if it is an artifact, if its name says so, or if a dependency receives it too.
    """
    received = {task.name: list(_received_paths(task, params)) for task in tasks}
    if not any(received.values()):
        return []
    artifacts = [entry for task in spec.tasks for entry in artifact_locations(task.env).items()]
    written = {path for name, text in artifacts for _, path in _paths_in(name, text, {"params": params})}
    by_name = {task.name: task for task in spec.tasks}
    found = []
    for task in tasks:
        needed = (by_name[need.task] for need in task.needs[:TASKS_COUNT] if need.task in by_name)
        upstream = {path for other in needed for _, path in _received_paths(other, params)}
        outputs = {path for name, path in received[task.name] if _OUTPUT_NAME.search(name.lower())}
        excluded = written | upstream | outputs
        if paths := [path for _, path in received[task.name] if path not in excluded]:
            found.append((task, list(dict.fromkeys(paths))[:FILES_COUNT]))
    return found


def existing_files(arguments: Sequence[tuple[Task, list[str]]], base_dir: str) -> list[Finding]:
    """Find the `absolute_arguments` that are data files on this machine. This function blocks."""
    findings = []
    for task, paths in arguments:
        assert task.cache is not None
        versions = {}
        for path in paths:
            is_listed = path.startswith(f"{base_dir}/") and is_covered(path[len(base_dir) + 1 :], task.cache.files)
            with suppress(OSError, ValueError):
                status = os.stat(path)
                if stat.S_ISREG(status.st_mode) and not (base_dir and is_listed):
                    versions[path] = f"{status.st_size}:{status.st_mtime_ns}"
        if versions:
            remedy = "annotate the argument as ffd.File, or " if task.function else ""
            warning = (
                f"the cached task {task.name} receives the path {some(list(versions))}, so an edit of the file does "
                f"not invalidate its result; {remedy}{RERUN_HINT}"
            )
            findings.append(Finding(task.name, versions, "" if task.cache.rerun_on_change else warning))
    return findings


def _received_paths(task: Task, params: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each absolute path in a task's arguments and in its script's expressions, after the name that it has."""
    variables = {"params": params, "matrix": task.matrix, "item": {"": task.foreach}}
    for name, value in plain_arguments(task).items():
        yield from _paths_in(name, value, variables)
    for before, word in zip(task.argv, task.argv[1:], strict=False):
        option = before if isinstance(before, str) and before.startswith("-") else ""
        yield from _paths_in(option, word, variables)
    for source in task.bindings.values():
        yield from _paths_in("", Template(("", source, "")), variables)


def _paths_in(name: str, value: Any, variables: Mapping[str, Mapping[str, Any]]) -> Iterator[tuple[str, str]]:
    """Yield (name, path) for the absolute paths in a value. Of the expressions, only a plain variable is evaluated."""
    if isinstance(value, dict) and set(value) == {"$cel"} and variables:
        value = Template(tuple(value["$cel"]))
    if isinstance(value, Template):
        if len(value.parts) == 3 and not value.parts[0] and not value.parts[2]:
            scope, _, variable = value.parts[1].strip().partition(".")
            known = variables.get(scope, {}).get(variable)
            further = {"params": variables["params"]} if scope == "item" else {}  # `foreach` can be a parameter
            yield from _paths_in(f"{name} {variable}", known, further)
    elif isinstance(value, dict):
        for key, child in islice(value.items(), FILES_COUNT):
            yield from _paths_in(f"{name} {key}", child, variables)
    elif isinstance(value, list | tuple):
        for child in value[:FILES_COUNT]:
            yield from _paths_in(name, child, variables)
    elif isinstance(value, str) and value.startswith("/") and not value.startswith(_SYSTEM_PATHS):
        yield name, value
