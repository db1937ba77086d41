"""What a document asks for that the daemon's runtime cannot do: one warning for each, given with the submit.

A capability that matters to documents is a row of the table. Never here: refusing anything.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from ffd.core.document import makes_files
from ffd.core.spec import WHOLE_MILLIS, Spec, Task
from ffd.plugins.ports import Capabilities


class Ability(NamedTuple):
    """`is_asked` by a task; `is_there`: the runtime can do it; `warning`: what happens instead."""

    is_asked: Callable[[Task], bool]
    is_there: Callable[[Capabilities], bool]
    warning: str


ABILITIES = (
    Ability(
        lambda task: bool(task.image),
        lambda capabilities: capabilities.runs_images,
        "`image` is ignored: this daemon runs tasks as plain processes of its machine",
    ),
    Ability(
        lambda task: isinstance(task.workdir, str) and task.workdir[:1] not in ("", "/", "$"),
        lambda capabilities: capabilities.has_files,
        "a relative `workdir` is one of the image: tasks of this daemon do not see the files beside the document",
    ),
    Ability(
        lambda task: task.cache is not None and bool(task.cache.files),
        lambda capabilities: capabilities.has_files,
        "tasks with `cache.files` always run: this daemon does not see the files from where you submit. Those of an "
        "image count by its name",
    ),
    Ability(
        lambda task: task.cache is not None and makes_files(task),
        lambda capabilities: capabilities.has_files,
        "tasks with `cache` and an artifact that has a `path` always run: this daemon does not see whether it is still "
        "there",
    ),
    Ability(
        lambda task: bool(task.volumes),
        lambda capabilities: capabilities.claims is not None,
        "`volumes` and `storage` are not mounted: tasks of this daemon see what its machine has at these paths",
    ),
    Ability(
        lambda task: bool(task.secrets),
        lambda capabilities: capabilities.secrets is not None,
        "`secrets` are not set: the runtime of this daemon has none",
    ),
    Ability(
        lambda task: bool(task.template),
        lambda capabilities: capabilities.templates is not None,
        "`template` is ignored: the runtime of this daemon has none",
    ),
    Ability(
        lambda task: task.gang.topology_required and task.gang.topology not in ("any", "compact"),
        lambda capabilities: not capabilities.places_itself,
        "`topology` is a wish: the cluster of this daemon chooses the nodes by itself",
    ),
    Ability(
        lambda task: not task.image,
        lambda capabilities: not capabilities.needs_image,
        "tasks without an `image` will fail: this daemon runs containers, and its settings name none for them",
    ),
    Ability(
        lambda task: bool(task.function),
        lambda capabilities: capabilities.runs_functions,
        "tasks with `call` will fail: this daemon runs `run` and `command` only",
    ),
    Ability(
        lambda task: task.resources.gpu_count > 0 and task.resources.gpu_millis < WHOLE_MILLIS,
        lambda capabilities: capabilities.shares_gpus,
        "tasks that ask for a part of a GPU will fail: this daemon gives whole ones, or a MIG profile",
    ),
    Ability(
        lambda task: task.gang.launcher == "mpi" and task.gang.replicas > 1,
        lambda capabilities: capabilities.spans_mpi,
        "gangs with `launcher: mpi` will fail: this daemon runs it on one node only",
    ),
)


def capability_warnings(spec: Spec, capabilities: Capabilities) -> tuple[str, ...]:
    """The warnings for this document."""
    tasks = spec.tasks + spec.finally_tasks
    missing = [ability for ability in ABILITIES if not ability.is_there(capabilities)]
    return tuple(ability.warning for ability in missing if any(map(ability.is_asked, tasks)))
