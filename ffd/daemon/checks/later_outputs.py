"""Remember the files that a run's later tasks create in a directory that a cached task names.

    prep:  python prep.py data     cached, with a version of `data`
    stats: python stats.py data    creates data/stats.json, which later hits of `prep` ignore

A file counts as such an output if it appeared while a task ran whose command or scripts contain its name. A file that
was already there when the result was cached never does, because a person may have replaced it meanwhile.

`watch` notes the directories of a cached result. When a later task ends, the caller examines the directories in
`watched_for`, and calls `add` with the new files. `of_task` returns the files that a cache hit ignores.
"""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ffd.core.model import AttemptId
from ffd.core.state.apply import State
from ffd.core.workflow.live import LiveWorkflow
from ffd.host.atomic_file import replace_file
from ffd.host.file_changes.named_paths import TREES_COUNT
from ffd.host.file_changes.versions import TreeVersion

TASKS_COUNT = 500  # Beyond that, the oldest entry is dropped.
OUTPUTS_COUNT = 50  # in one directory

_Outputs = dict[str, dict[str, dict[str, str]]]  # by cached task, directory and path in it, the task that wrote it
Watched = dict[tuple[str, str], TreeVersion]  # by cached task and directory


class LaterOutputs:
    """The outputs of all runs. They are stored in `path`, whose loss only makes them look like edits."""

    def __init__(self, state: State, path: Path | None) -> None:
        self._live = state.workflows
        self._path = path
        self._watched: dict[int, Watched] = {}  # by run
        self._outputs: _Outputs = {}
        with suppress(OSError, msgspec.DecodeError):
            self._outputs = msgspec.json.decode(path.read_bytes(), type=_Outputs) if path else {}

    def watch(self, workflow: int, task: str, versions: Mapping[str, object]) -> None:
        """Watch the directories among the `versions` of a result that a run has made or found in the cache."""
        if (live := self._live.get(workflow)) is None:
            return
        for name, version in versions.items():
            is_on_disk = name.startswith("/") or not live.row.code
            if isinstance(version, TreeVersion) and not version.is_quoted and is_on_disk:
                watched = self._watched.setdefault(workflow, {})
                if len(watched) < TREES_COUNT or (task, name) in watched:
                    watched[task, name] = version

    def forget(self, workflow: int) -> None:
        self._watched.pop(workflow, None)

    def watched_for(self, attempt: AttemptId) -> Watched:
        """Return the directories to examine when an attempt ends. In a fan-out, only the first item has any."""
        if attempt.item > 0 or attempt.workflow not in self._watched:
            return {}
        watched = {}
        for (task, name), version in self._watched[attempt.workflow].items():
            if task != attempt.task:
                known = self.of_task(attempt.workflow, task).get(name, ())
                watched[task, name] = replace(version, ignored=(*version.ignored, *known))
        return watched

    def of_task(self, workflow: int, task: str) -> dict[str, list[str]]:
        """Return the outputs in each of a cached task's directories, if the workflow still has their writers."""
        if (live := self._live.get(workflow)) is None:
            return {}
        return {
            name: [path for path, writer in outputs.items() if writer in live.tasks]
            for name, outputs in self._outputs.get(_key(live, task), {}).items()
        }

    def add(self, live: LiveWorkflow, task: str, directory: str, paths: list[str], writer: str) -> None:
        """Store the outputs of `writer` in a directory of the cached `task`. May raise OSError."""
        directories = self._outputs.setdefault(_key(live, task), {})
        outputs = directories.setdefault(directory, {})
        outputs.update(dict.fromkeys(paths[: OUTPUTS_COUNT - len(outputs)], writer))
        if len(directories) > TREES_COUNT:
            del directories[next(iter(directories))]
        if len(self._outputs) > TASKS_COUNT:
            del self._outputs[next(iter(self._outputs))]
        assert self._path is not None
        replace_file(self._path, msgspec.json.encode(self._outputs), durable=False, mode=0o600)


def _key(live: LiveWorkflow, task: str) -> str:
    return "\n".join((live.row.project, live.row.base_dir, live.row.name, task))
