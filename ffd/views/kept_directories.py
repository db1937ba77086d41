"""List the directories in which `checkpoint.each` keeps a run's checkpoints, for `ffd storage`, `rm` and `cp`."""

from typing import NamedTuple

from ffd.core.spec import Volume
from ffd.core.state.apply import State


class KeptDirectory(NamedTuple):
    """A directory with links to checkpoints."""

    path: str  # as tasks see it
    volumes: tuple[Volume, ...]  # those of the task that saved the checkpoints
    size_bytes: int  # of the checkpoints that were not released


def kept_directories(state: State, workflow: int) -> list[KeptDirectory]:
    directories = []
    for task in state.workflows[workflow].tasks.values():
        sizes: dict[str, int] = {}
        for checkpoint in task.row.checkpoints:
            suffix = f"/{checkpoint.id}/{checkpoint.name}"
            if checkpoint.path.endswith(suffix):  # Otherwise it has no links.
                path = checkpoint.path.removesuffix(suffix)
                sizes[path] = sizes.get(path, 0) + (0 if checkpoint.is_released else checkpoint.size_bytes)
        directories += [KeptDirectory(path, task.vertex.spec.volumes, size) for path, size in sizes.items()]
    return directories
