"""Find the arguments of a `call` that its custom `cache.key` does not cover.

    with: {x: "${{ params.x }}", y: "${{ params.y }}", z: 3}
    cache: {key: [v1, "${{ params.y }}"]}

The key covers `y`. The compiler warns about `x`. The constant `z` matters only if it is edited while the key stays the
same, which a cache hit then reports (`core.cache.hit_checks`).
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from ffd.core.expr import references
from ffd.core.packed_env import input_uris
from ffd.core.spec import Task, Template

VERSION_HINT: Final = "replace `cache.key` with `cache.version`, which keeps the arguments in the key"
_ARTIFACT_FIELD: Final = re.compile(r"(\.artifacts\.\w+)\.\w+$")
FILE_NAME_SUFFIX: Final = "-filename"  # of the argument that a typed Python task gets with each file


class Argument(NamedTuple):
    """An entry of `with` or of `inputs`."""

    name: str
    value: Any  # as in `Task.with_`
    variables: list[str]  # those that its expressions use and the key does not


def uncovered_arguments(task: Task) -> list[Argument]:
    """Return the arguments that can change while the task's `cache.key` stays the same.

    An argument that uses `run.*` is left out, because a custom key is the way to cache a task that has one.
    """
    if task.cache is None or not task.cache.key or not task.function:
        return []
    key_sources = [source for text in task.cache.key if isinstance(text, Template) for source in text.expressions]
    covered = set(_variables(key_sources))
    found = []
    for name, value in _arguments(task):
        used = _variables(list(expressions_in_data(value)))
        missing = [variable for variable in used if variable not in covered]
        is_per_run = any(variable.startswith("run.") for variable in used)
        if (missing or not used) and not is_per_run:
            found.append(Argument(name, value, missing))
    return found


def expressions_in_data(value: Any) -> Iterator[str]:
    """Yield the text of each expression in a value of `with`."""
    if isinstance(value, dict):
        if set(value) == {"$cel"}:
            yield from value["$cel"][1::2]  # Literal text and expressions alternate.
        else:
            for child in value.values():
                yield from expressions_in_data(child)
    elif isinstance(value, list):
        for child in value:
            yield from expressions_in_data(child)


def plain_arguments(task: Task) -> dict[str, Any]:
    """Return the entries of `with`, except for the names of input files."""
    return {name: value for name, value in task.with_.items() if not name.endswith(FILE_NAME_SUFFIX)}


def _arguments(task: Task) -> Iterator[tuple[str, Any]]:
    """Yield the name and value of each argument and input. An input that is passed as an argument gets its name."""
    arguments = plain_arguments(task)
    names = {value: name for name, value in arguments.items() if isinstance(value, str)}
    yield from arguments.items()
    for path, text in input_uris(task.env).items():
        name = names.get(path) or names.get(path.rpartition("/")[0]) or path
        yield name, {"$cel": list(text.parts)} if isinstance(text, Template) else text


def _variables(sources: Sequence[str]) -> list[str]:
    """Return the variables of the expressions. All fields of an artifact, such as `uri` and `sha256`, count as one."""
    return [_ARTIFACT_FIELD.sub(r"\1", name) for source in sources for name in references(source)]
