"""Rewrite the expressions of a sub-workflow's tasks, and label its copies.

The compiler does this when it inlines a sub-workflow, and the core when it adds copies to a running workflow.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Any

import msgspec
from msgspec.structs import replace

from ffd.core.packed_env import map_values
from ffd.core.roles import map_roles
from ffd.core.spec import (
    Spec,
    SubworkflowCopy,
    Task,
    Template,
    Text,
)


def template_tasks(spec: Spec) -> set[str]:
    """Return the names of the tasks in templates, which are sub-workflows that are copied per item at run time.

    No expression outside a template may read these tasks.
    """
    return {name for copy in spec.subworkflows if copy.template is not None for name in copy.tasks}


def copy_labels(bindings: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return a label for each sub-workflow copy that identifies it by its values instead of its position.

    `bindings` has each copy's `foreach` or `matrix` values. The label is `HASH.1`, where HASH is a hash of these
    values. A second copy with the same values gets `HASH.2`.
    """
    counts: Counter[str] = Counter()
    labels = []
    for binding in bindings:
        digest = blake2b(msgspec.json.encode(binding, order="sorted"), digest_size=8).hexdigest()
        counts[digest] += 1
        labels.append(f"{digest}.{counts[digest]}")
    return labels


def map_copy_expressions(copy: SubworkflowCopy, rewrite: Callable[[str], str]) -> SubworkflowCopy:
    template = copy.template
    if template is not None:
        template = replace(template, foreach=rewrite(template.foreach), arguments=map_data(template.arguments, rewrite))
    return replace(
        copy,
        late_params={name: rewrite(source) for name, source in copy.late_params.items()},
        results={key: rewrite(source) for key, source in copy.results.items()},
        template=template,
    )


def map_data(value: Any, rewrite: Callable[[str], str]) -> Any:
    """Return a copy of nested dicts and lists, with `rewrite` applied to each expression.

    A string with expressions is stored as `{"$cel": parts}`, where `parts` alternates literal text and expressions.
    """
    if isinstance(value, dict):
        if set(value) == {"$cel"}:
            return {"$cel": _map_parts(value["$cel"], rewrite)}
        return {key: map_data(child, rewrite) for key, child in value.items()}
    return [map_data(child, rewrite) for child in value] if isinstance(value, list) else value


def _map_parts(parts: Sequence[str], rewrite: Callable[[str], str]) -> list[str]:
    return [rewrite(part) if index % 2 else part for index, part in enumerate(parts)]


def map_expressions(task: Task, rewrite: Callable[[str], str]) -> Task:
    """Return a copy of the task with `rewrite` applied to each of its run-time expressions."""
    if task.role_programs:
        return map_roles(task, lambda each: map_expressions(each, rewrite))

    def text(value: Text) -> Text:
        return value if isinstance(value, str) else Template(tuple(_map_parts(value.parts, rewrite)))

    checkpoint, cache = task.checkpoint, task.cache
    return replace(
        task,
        when=rewrite(task.when),
        bindings={name: rewrite(source) for name, source in task.bindings.items()},
        argv=tuple(map(text, task.argv)),
        with_=map_data(task.with_, rewrite),
        env=map_values(task.env, text),
        files={name: text(value) for name, value in task.files.items()},
        file_names={name: text(value) for name, value in task.file_names.items()},
        workdir=text(task.workdir),
        request_fields={name: text(value) for name, value in task.request_fields.items()},
        foreach=text(task.foreach) if isinstance(task.foreach, Template) else task.foreach,
        checkpoint=checkpoint and replace(checkpoint, path=text(checkpoint.path)),
        cache=cache and replace(cache, key=tuple(map(text, cache.key))),
    )
