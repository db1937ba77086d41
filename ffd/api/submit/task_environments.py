"""Record in a compiled workflow what `image` and `inherit_env` mean on this daemon.

A later daemon with other settings can then neither move a task from its container to the host, nor apply an
`inherit_env` that was accepted only because it had no effect.
"""

from collections.abc import Callable
from functools import cache

from msgspec.structs import replace

from ffd.core.packed_env import pack_image_id, with_entries, without_entries
from ffd.core.roles import map_roles
from ffd.core.spec import Spec, Task


def with_image_ids(spec: Spec, identify: Callable[[str], str]) -> Spec:
    """Add the identity of each task's image file, which thereby becomes part of its cache key."""
    id_of = cache(identify)

    def with_id(task: Task) -> Task:
        return replace(task, env=with_entries(task.env, pack_image_id(id_of(task.image)))) if task.image else task

    return _changed(spec, with_id)


def without_inherit_env(spec: Spec) -> Spec:
    return _changed(spec, lambda task: replace(task, env=without_entries(task.env, "inherit_env")))


def _changed(spec: Spec, change: Callable[[Task], Task]) -> Spec:
    tasks, final = (tuple(map_roles(task, change) for task in each) for each in (spec.tasks, spec.finally_tasks))
    return replace(spec, tasks=tasks, finally_tasks=final)
