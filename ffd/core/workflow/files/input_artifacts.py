"""Find the artifacts that an attempt is given, so that the runtime can verify them before the attempt starts.

An attempt is given an artifact if the artifact's path appears in its evaluated fields. For example:

    shards:  {foreach: [a, b], artifacts: {part: {path: "/data/${{ item }}"}}}
    index:   {foreach: "${{ tasks.shards.artifacts.part.uri }}", run: "index ${{ item }}"}

The first item of `index` is given `/data/a`, but not `/data/b`. Searching the values covers every way to select a path,
including a task in between that picks the best model and passes its path on as an output.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from msgspec.structs import replace

from ffd.compiler.cache import has_file_artifacts, sources
from ffd.compiler.staging import names_bucket
from ffd.core.causes.old_messages import lost_inputs_before_0_6
from ffd.core.effects import Artifact
from ffd.core.expr import references
from ffd.core.packed_env import artifact_destination
from ffd.core.spec import STORED_SCHEME, Task, Template
from ffd.core.workflow.copies.subworkflow_results import variables_behind
from ffd.core.workflow.files.artifact_changes import SHARED, sharing_group
from ffd.core.workflow.files.path_claims import UNIQUE_PATH_HINT
from ffd.core.workflow.files.s3_inputs import copied_artifacts
from ffd.core.workflow.live import LiveTask, LiveWorkflow
from ffd.core.workflow.outputs import stored_elements

_COPY_INDEX: Final = re.compile(r"_\d+(?=__)")
MAX_SDK_NAMES: Final = 500  # the names are passed in one environment variable, whose size is limited
MAX_HOPS: Final = 4  # a path is still recognized after passing through the outputs of three other tasks


class UpstreamArtifacts:
    """The file artifacts of `producers`, indexed to find those that `task` is given."""

    def __init__(self, live: LiveWorkflow, task: LiveTask, producers: Iterable[str], with_stored: bool = False) -> None:
        self.task = task
        self._by_path: dict[str, Artifact] = {}
        self._by_alias: dict[str, Artifact] = {}  # relative paths that a producer also passes on as string outputs
        for name in producers:
            producer = live.tasks[name]
            shared = _shared_directories(live, producer) if _may_share(live, producer) else {}
            for item in producer.items if with_stored or has_file_artifacts(producer.vertex.spec) else ():
                outputs = item.outputs or {}
                for artifact in file_artifacts(producer.vertex.spec, outputs, with_stored):
                    artifact = self._by_path.setdefault(artifact.path, shared.get(artifact.path, artifact))
                    for value in outputs.values():
                        if isinstance(value, str) and artifact.path.endswith(f"/{value.removeprefix('./')}"):
                            self._by_alias.setdefault(value, artifact)
        self._lengths = sorted({len(path) for path in self._by_path})
        self._prefix = _common_prefix(min(self._by_path), max(self._by_path)) if self._by_path else ""

    def named_in(self, texts: Iterable[str]) -> tuple[Artifact, ...]:
        """Return the artifacts whose path, or a path inside them, appears in one of the texts."""
        found: dict[str, Artifact] = {}
        for text in texts if self._prefix else ():
            if text in self._by_alias:
                found[self._by_alias[text].path] = self._by_alias[text]
            start = text.find(self._prefix)
            while start >= 0:
                for length in self._lengths:
                    artifact = self._by_path.get(text[start : start + length])
                    following = text[start + length : start + length + 1]
                    if artifact is not None and not (following.isalnum() or following in (".", "_", "-")):
                        found[artifact.path] = artifact
                start = text.find(self._prefix, start + 1)
        return tuple(found.values())

    def containing(self, paths: Iterable[str]) -> tuple[Artifact, ...]:
        """Return the artifacts that are at one of the paths, or at a directory above it."""
        return tuple(
            artifact
            for path in paths
            for artifact in self.named_in([path])
            if f"{path}/".startswith(artifact.path.rstrip("/") + "/")
        )


def input_artifacts(live: LiveWorkflow, task: LiveTask, fields: list[Any]) -> tuple[Artifact, ...]:
    """Return the registered artifacts whose paths appear in the evaluated `fields` of an item of `task`."""
    spec = task.vertex.spec
    if not spec.needs and not live.is_finally(spec.name):
        return ()
    upstream: UpstreamArtifacts | None = live.upstream_artifacts.get(spec.name)
    if upstream is None or upstream.task is not task:
        upstream = UpstreamArtifacts(live, task, referenced_tasks(live, spec))
        if len(task.items) > 1:
            live.upstream_artifacts[spec.name] = upstream
    inputs = upstream.named_in(_strings(fields))
    # A cleanup must run even if an earlier task has already moved or deleted the file.
    return tuple(replace(each, may_be_missing=True) for each in inputs) if live.is_finally(spec.name) else inputs


def upstream_artifact_names(live: LiveWorkflow, task: Task) -> tuple[str, ...]:
    """Return TASK.NAME for the file artifacts of the task's dependencies, which it may read through the SDK.

    A task of a sub-workflow may also use the names in its own file: `load.data` for `train__load.data`.
    """
    parents = (live.dag.tasks[need.task] for need in task.needs[:MAX_SDK_NAMES])
    names = [f"{parent.name}.{name}" for parent in parents for name in parent.outputs if parent.is_file_artifact(name)]
    prefixes = ("", *(copy.prefix for copy in live.dag.enclosing.get(task.name, ())))
    return tuple(
        [name.removeprefix(each) for name in names for each in prefixes if name.startswith(each)][:MAX_SDK_NAMES]
    )


def producers_of_lost_inputs(live: LiveWorkflow, name: str) -> list[str]:
    """Return the tasks whose artifacts were missing or changed when an item of the task `name` tried to start."""
    task = live.tasks[name]
    paths: dict[str, None] = {}
    old_texts: dict[str, None] = {}
    for item in task.items:
        cause = item.cause
        if cause is None or cause.kind != "input":
            continue
        if cause.lost_input is None:
            old_texts.update(dict.fromkeys(lost_inputs_before_0_6(cause.message)))
        elif cause.lost_input:
            paths[cause.lost_input] = None
    inputs = paths | old_texts
    if not inputs:
        return []
    producers = (*referenced_tasks(live, task.vertex.spec), *(need.task for need in task.vertex.spec.needs))
    files = UpstreamArtifacts(live, task, producers)
    lost = files.containing(paths) + files.named_in(old_texts)
    if stored := [each for each in inputs if STORED_SCHEME in each]:
        lost += UpstreamArtifacts(live, task, producers, with_stored=True).named_in(stored)
    names = [artifact.task for artifact in lost]
    if any(names_bucket(each) for each in inputs):
        names += [producer for producer, uri, _ in copied_artifacts(live, producers) if uri in inputs]
    return list(dict.fromkeys(names))


def duplicate_path_error(live: LiveWorkflow, task: LiveTask) -> str:
    """Return an error if two items of `task`, or two copies of it in a sweep of sub-workflows, registered one path.

    Attempts that run at the same time are kept apart by `path_claims`. This finds those that ran one after the other.
    """
    spec = task.vertex.spec
    if spec.outputs and task.vertex.is_staged and (message := _duplicate_destination_error(live, spec)):
        return message
    if not spec.outputs or not has_file_artifacts(spec):
        return ""
    owners: dict[str, str] = {}
    shared = _shared_directories(live, task) if _may_share(live, task) else {}
    for name in (*_other_copies(live, spec.name), spec.name):
        for number, item in enumerate(live.tasks[name].items):
            for artifact in file_artifacts(spec, item.outputs or {}):
                label = f"{name}[{number}]" if spec.is_fanout else name
                owner = owners.setdefault(artifact.path, label)
                is_resolved = artifact.path.startswith("/") and "$FFD_" not in artifact.path  # not in a simulation
                if owner != label and name == spec.name and is_resolved and artifact.path not in shared:
                    return f"{owner} and {label} both wrote the artifact {artifact.path}; {UNIQUE_PATH_HINT}"
    return ""


def _shared_directories(live: LiveWorkflow, task: LiveTask) -> dict[str, Artifact]:
    """Return, by path, the finished state of each directory that the items or copies of a task filled together."""
    spec = task.vertex.spec
    found = [
        ((other.row.since_round, item.outputs[artifact.name][SHARED]), artifact)
        for other in (live.tasks[name] for name in (*_other_copies(live, spec.name), spec.name))
        for item in other.items
        if item.outputs
        for artifact in file_artifacts(other.vertex.spec, item.outputs)
        if isinstance(item.outputs[artifact.name].get(SHARED), int)
    ]
    return {artifact.path: artifact for _, artifact in sorted(found, key=lambda pair: pair[0])}


def _duplicate_destination_error(live: LiveWorkflow, spec: Task) -> str:
    """Return an error if two items or copies of a task have copied an artifact to the same `to`."""
    owners: dict[str, str] = {}
    for artifact in (output for output in spec.outputs if artifact_destination(spec.env, output)):
        for name in (*_other_copies(live, spec.name), spec.name):
            for number, item in enumerate(live.tasks[name].items):
                value, label = (item.outputs or {}).get(artifact), f"{name}[{number}]" if spec.is_fanout else name
                uri = str(value.get("uri")) if isinstance(value, dict) else ""
                if uri and (owner := owners.setdefault(uri, label)) != label and name == spec.name:
                    return f"{owner} and {label} both copied an artifact to {uri}; give each item its own `to`"
    return ""


def _may_share(live: LiveWorkflow, task: LiveTask) -> bool:
    return has_file_artifacts(task.vertex.spec) and bool(sharing_group(live, task))


def _other_copies(live: LiveWorkflow, name: str) -> list[str]:
    """Return the same task in the other copies of its sub-workflow, e.g. `trial_1__fit` for `trial_0__fit`."""
    copies = live.dag.enclosing.get(name)
    if not copies or not any(copy.is_repeated for copy in copies):
        return []
    inner, sweep = name.removeprefix(copies[-1].prefix), _COPY_INDEX.sub("", copies[-1].prefix)
    others = (copy.prefix for copy in live.dag.spec.subworkflows if copy.prefix != copies[-1].prefix)
    return [
        prefix + inner for prefix in others if prefix + inner in live.tasks and _COPY_INDEX.sub("", prefix) == sweep
    ]


def file_artifacts(task: Task, outputs: dict[str, Any], with_stored: bool = False) -> list[Artifact]:
    """Return the files and directories that an item of `task` registered. An external URI has no size.

    With `with_stored`, those in the blob store are included, with their URI as the path. So are the elements of
    lists of stored files.
    """
    artifacts = [
        Artifact(task.name, name, value["uri"], value["size"], str(value.get("sha256", "")))
        for name, value in outputs.items()
        if (task.is_file_artifact(name) or (with_stored and task.is_stored_artifact(name))) and isinstance(value, dict)
        if isinstance(value.get("uri"), str) and isinstance(value.get("size"), int)
    ]
    if with_stored:
        artifacts += [Artifact(task.name, each.output, each.uri, each.size, "") for each in stored_elements(outputs)]
    return artifacts


def referenced_tasks(live: LiveWorkflow, task: Task) -> list[str]:
    """Return the tasks whose values the expressions of `task` read, directly or through other tasks' outputs.

    Tasks that ended later come first, because the last task to register a path determines its expected content.
    """
    found: dict[str, None] = {}
    expanded: dict[str, Task] = {task.name: task}
    readers = [task]
    for _ in range(MAX_HOPS):
        names: list[list[str]] = []
        for reader in readers:
            names += [name.split(".") for name in _variables(live, reader) if name.startswith("tasks.")]
        readers = []
        for parts in names:
            if parts[1] in live.tasks:
                found[parts[1]] = None
                if "artifacts" not in parts[2:4] and parts[1] not in expanded:
                    expanded[parts[1]] = live.dag.tasks[parts[1]]
                    readers.append(expanded[parts[1]])
    return sorted(found, key=lambda name: (-live.tasks[name].row.ended_at_ms, name))


def _variables(live: LiveWorkflow, task: Task) -> list[str]:
    foreach = task.foreach.expressions if isinstance(task.foreach, Template) else ()
    expressions = (*sources(task if task.cache is None else replace(task, cache=None)), *foreach)
    for copy in live.dag.enclosing.get(task.name, ()):  # The item of a computed list can be an artifact.
        source = live.dag.computed.templates.get(copy.task)
        if source is not None and source.template is not None:
            expressions += (source.template.foreach,)
    direct = [name for source in expressions for name in references(source)]
    return direct + variables_behind(live.dag, expressions)


def _strings(values: list[Any]) -> Iterator[str]:
    """Yield the strings in a list of nested JSON values. The list is consumed."""
    while values:
        value = values.pop()
        if isinstance(value, str):
            yield value
        elif isinstance(value, dict | list | tuple):
            values.extend(value.values() if isinstance(value, dict) else value)


def _common_prefix(first: str, last: str) -> str:
    pairs = enumerate(zip(first, last, strict=False))
    return first[: next((index for index, (one, other) in pairs if one != other), len(first))]
