"""Find the checkpoints and artifacts of an earlier run that a repeat of it would resume from or overwrite.

For a repeat that changes only `lr`:

    checkpoint.path, or an artifact's path, `uri` or `to`    The repeat writes
    /data/out                                                to the same place
    /data/lr${{ params.lr }}                                 elsewhere
    /data/${{ run.id }}, $FFD_RUN_DIR/out                    elsewhere
    /data/${{ matrix.seed }}                                 to the same place, if both runs have one of the seeds
    /data/${{ tasks.plan.outputs.name }}                     to the same place, because an unknown value counts as equal
    out                                                      to the same place only if both run in one directory

Paths are compared as text, so a symbolic link or a second mount can hide a collision.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from ffd.core._expr import ExprError, evaluate, references, render_string, render_text
from ffd.core._packed_env import (
    artifact_destination,
    artifact_locations,
    declared_variables,
    has_inputs,
)
from ffd.core._text import utc_text
from ffd.core._workflow.dag import Dag
from ffd.core._workflow.fanout import binding, item_count
from ffd.core.effects import split_variables
from ffd.core.model import Workflow
from ffd.core.spec import SCHEME, Task, Template, Text

ITEMS_COUNT: Final = 10_000  # the items of a run whose paths are evaluated; further items have unknown values
UNKNOWN: Final = "…"  # stands for a value that only the run will compute
OWN: Final = "\0"  # stands for a value that no other run has
OWN_VARIABLES: Final = ("FFD_RUN_DIR", "FFD_SPOOL_DIR", "FFD_CHECKPOINT_DIR")
OWN_REFERENCES: Final = ("run.id", "run.handle")


class Place(NamedTuple):
    """A location that other runs can reach. `shown` is the path as the task sees it, and `key` identifies the file."""

    key: str
    shown: str


class WrittenPath(NamedTuple):
    """The places of one checkpoint directory or artifact.

    Attributes:
        artifact: The artifact's name, or "" for the task's checkpoints.
        pattern: The place with unknown values for `item` and `matrix`, or None if it is private to the run.
        places: The place of each item, or None if the items are not known.
    """

    task: str
    artifact: str
    pattern: Place | None
    places: tuple[Place, ...] | None


class Collision(NamedTuple):
    """A place that a task of the new run shares with `run`. `artifact` is "" for a checkpoint directory."""

    run: str
    task: str
    artifact: str
    path: str
    is_unfinished: bool = False

    @property
    def shown_path(self) -> str:
        return self.path.replace(UNKNOWN, "<a task's output>")


def collisions(run: str, old: list[WrittenPath], new: list[WrittenPath]) -> list[Collision]:
    """Return the paths in `new` that equal or contain a path in `old`, or that are inside one of its artifacts.

    `run` is the handle of the run that writes `old`.
    """
    by_item = _Taken()
    by_pattern = _Taken()
    without_items = _Taken()
    for path in old:
        for place in path.places or ():
            by_item.add(place, path)
        if path.pattern is not None:
            by_pattern.add(path.pattern, path)
            if path.places is None:
                without_items.add(path.pattern, path)

    found = []
    for path in new:
        shared = [place for place in path.places or () if by_item.overlaps(place)]
        patterns = by_pattern if path.places is None else without_items
        if path.pattern is not None and patterns.overlaps(path.pattern):
            shared.append(path.pattern)
        if shared:
            found.append(Collision(run, path.task, path.artifact, shared[0].shown))
    return found


class _Taken:
    """An index of the places that the old run wrote."""

    def __init__(self) -> None:
        self._with_parents: set[str] = set()
        self._artifacts: set[str] = set()

    def add(self, place: Place, path: WrittenPath) -> None:
        self._with_parents.update(_with_parents(place.key))
        if path.artifact:
            self._artifacts.add(place.key)

    def overlaps(self, place: Place) -> bool:
        return place.key in self._with_parents or not self._artifacts.isdisjoint(_with_parents(place.key))


def _with_parents(key: str) -> Iterator[str]:
    while key:
        yield key
        key = key.rpartition("/")[0]


def written_paths(dag: Dag, row: Workflow) -> list[WrittenPath]:
    """Return the checkpoint directories and the artifacts of a run, except those in ffd's blob store."""
    dag = dag.with_templates()
    run_values = {f"params.{name}": value for name, value in row.params.items()}
    run_values["run.id"] = str(row.id)
    run_values["run.handle"] = row.handle
    run_values["run.name"] = row.name
    run_values["run.project"] = row.project
    run_values["run.scheduled_at"] = row.scheduled_at or utc_text(row.accepted_at_ms)

    paths = []
    items_left = ITEMS_COUNT
    for task in dag.tasks.values():
        names = _written_names(task)
        unknown_item = _Evaluator(dag, task, row, run_values)
        if not names or unknown_item.is_skipped():
            continue
        bindings = unknown_item.bindings(max(items_left, 1))
        items = [_Evaluator(dag, task, row, run_values | values) for values in bindings or ()]
        items_left -= len(items)
        for name in names:
            places = None
            if bindings is not None:
                places = tuple([place for item in items if (place := item.place(name)) is not None])
            paths.append(WrittenPath(task.name, name, unknown_item.place(name), places))
    return paths


def _written_names(task: Task) -> list[str]:
    """Return "" if the task chooses its checkpoint directory, and the names of its artifacts that are not stored."""
    names = [name for name in artifact_locations(task.env) if not task.is_stored_artifact(name)]
    if task.checkpoint is not None and task.checkpoint.path and not task.checkpoint.is_in_run_dir:
        return ["", *names]
    return names


class _Evaluator:
    """The paths of one task or item, as far as `values` determine them."""

    def __init__(self, dag: Dag, task: Task, row: Workflow, values: dict[str, Any]) -> None:
        self._dag = dag
        self._task = task
        self._row = row
        self._values = values

    def is_skipped(self) -> bool:
        return bool(self._task.when) and self._evaluate(self._task.when, is_once=True) is False

    def bindings(self, max_count: int) -> list[dict[str, Any]] | None:
        """Return the variables of each item, or None if a task computes the list or it is longer than `max_count`."""
        foreach: Any = self._task.foreach
        if isinstance(foreach, Template):
            foreach = self._evaluate(foreach.expressions[0], is_once=True)
            if not isinstance(foreach, list):
                return None
        count = item_count(self._task, foreach)
        if count > max_count:
            return None
        bindings = []
        for index in range(count):
            values = binding(self._task, foreach, index)
            for root in list(values):
                if isinstance(values[root], dict):
                    values.update({f"{root}.{key}": value for key, value in values[root].items()})
            bindings.append(values)
        return bindings

    def place(self, artifact: str) -> Place | None:
        """Return where an artifact is written, or the checkpoints for "". Return None if that is private to the run."""
        task = self._task
        if not artifact:
            path = self._checkpoint_path()
        elif destination := artifact_destination(task.env, artifact):
            path = self._text(destination)
        else:
            path = self._expanded(self._text(artifact_locations(task.env)[artifact]))
        if SCHEME.match(path):
            return None if OWN in path else Place(path.rstrip("/"), path)

        if not _is_rooted(path):
            workdir = self._text(task.workdir)
            if not _is_rooted(workdir) and (self._row.code or has_inputs(task.env)):
                return None  # Each replica has its own copy of the directory.
            start = workdir if _is_rooted(workdir) else posixpath.join(self._row.base_dir, workdir)
            path = posixpath.join(start, path)
        if OWN in path or not _is_rooted(path):
            return None
        path = posixpath.normpath(path)
        volumes = [volume for volume in task.volumes if f"{path}/".startswith(f"{volume.mount.rstrip('/')}/")]
        if not volumes:
            return Place(path, path)
        volume = max(volumes, key=lambda each: len(each.mount))
        return Place(posixpath.normpath(f"volume {volume.claim}/{volume.sub_path}/{path[len(volume.mount) :]}"), path)

    def _checkpoint_path(self) -> str:
        checkpoint = self._task.checkpoint
        if checkpoint is None or not checkpoint.path or checkpoint.is_in_run_dir:
            return OWN
        return self._text(checkpoint.path)

    def _expanded(self, path: str, is_nested: bool = False) -> str:
        """Expand the variables in an artifact's path. A variable that only the runtime knows stays as it is."""
        declared = declared_variables(self._task.env)
        known = dict.fromkeys(OWN_VARIABLES, OWN)
        known["FFD_CHECKPOINT_DIR"] = self._checkpoint_path()
        known["FFD_RUN"] = self._row.handle
        known["FFD_WORKFLOW"] = str(self._row.id)
        known["FFD_TASK"] = self._task.name
        known["PWD"] = "."
        parts = split_variables([path])
        for index in range(1, len(parts), 2):
            name = parts[index]
            if name in declared and not is_nested:
                parts[index] = self._expanded(self._text(declared[name]), is_nested=True)
            else:
                parts[index] = known.get(name, f"${name}")
        return "".join(parts)

    def _text(self, text: Text) -> str:
        if isinstance(text, str):
            return text
        try:
            return render_string(render_text(text, self._evaluate))
        except ExprError:  # The task will fail before it starts.
            return OWN

    def _evaluate(self, source: str, is_once: bool = False) -> Any:
        try:
            program = self._dag.program(self._task, source, once=is_once, expect="any")
            return evaluate(program, self._values)
        except ExprError:
            return OWN if any(name in OWN_REFERENCES for name in references(source)) else UNKNOWN


def _is_rooted(path: str) -> bool:
    """Return whether a path may be independent of the working directory."""
    return path.startswith(("/", "$", UNKNOWN, OWN))
