"""Find the files of a code snapshot that decide each Python environment, so that they enter its resolver's cache key.

The compiler cannot do this, because `requirements.txt` may name other files, and the compiler reads none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from ffd.core.spec import PYTHON_REQUEST, Spec, Task
from ffd.errors import Refusal
from ffd.sdk.requirements_files import RequirementSources

if TYPE_CHECKING:
    from ffd.sdk.code_archive import Archive

_WITH_SETTINGS = "uv settings"  # excludes the cached locks of version 0.2, which ignored the project's uv settings


def with_python_files(spec: Spec, snapshot: Archive | None) -> Spec:
    """Return `spec` with the `cache.files` of its resolver tasks, or `spec` itself if they need no file.

    Raise `Refusal` if the requirements refer to a file that the snapshot lacks.
    """

    def exists(path: str) -> bool:
        if snapshot is None:
            hint = "add `code: .` to the workflow file, or list the packages, e.g. python: {requirements: [numpy]}"
            raise Refusal(f"`python` reads {path[:200]} from the code snapshot, but there is none", hint=hint)
        return bool(snapshot.digest(path))

    def read(path: str) -> bytes:
        content = snapshot.read(path) if snapshot else None
        if content is None:
            hint = "name a requirements file, or use `python.project` for a directory with a uv.lock"
            raise Refusal(f"`python` expects a file at {path[:200]}, but it is a directory", hint=hint)
        return content

    def completed(task: Task) -> Task:
        if task.cache is None or not task.resolves_python:
            return task
        request = msgspec.json.decode(str(task.env[PYTHON_REQUEST]))
        sources = RequirementSources(request, read, exists, lambda: snapshot.paths if snapshot else ())
        key = (*task.cache.key, _WITH_SETTINGS) if sources.settings and "project" not in request else task.cache.key
        return replace(task, cache=replace(task.cache, key=key, files=tuple(sources.files))) if sources.files else task

    tasks, finally_tasks = tuple(map(completed, spec.tasks)), tuple(map(completed, spec.finally_tasks))
    if (tasks, finally_tasks) == (spec.tasks, spec.finally_tasks):
        return spec
    return replace(spec, tasks=tasks, finally_tasks=finally_tasks)
