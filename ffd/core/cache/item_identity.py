"""Decide what a cache key needs so that two items of one fan-out never share it.

For `matrix: {lr: [0.1, 0.2], repeat: [1, 2]}`:

    the task's expressions use          identity      because
    matrix.lr and matrix.repeat         expressions   the evaluated expressions already differ
    matrix.lr and matrix.repeat > 1     values        a computed expression can be equal for different values
    only matrix.lr                      index         the program can tell repetitions apart only by their index

Unless the identity is `index`, an item keeps its cached result when it moves to another position.
"""

import re
from collections.abc import Sequence
from typing import Any, Literal

from ffd.core.expr import references
from ffd.core.spec import Task
from ffd.core.spec_rules.task_expressions import ITEM, mentions, names_used, sources
from ffd.core.workflow.same_work import encode

ItemIdentity = Literal["expressions", "values", "index"]
_PLAIN_VALUE = re.compile(r"(item|matrix\.\w+)((?:\.\w+)*)")  # a fan-out variable, and the fields selected from it


def item_identity(task: Task, foreach: Sequence[Any] | None) -> ItemIdentity | None:
    """Return what tells the items of a cached task apart.

    Return None if its expressions use no fan-out value, or if it reads its index from the environment.
    """
    assert task.cache is not None
    fields: dict[str, list[list[str]]] = {}  # fan-out variable -> the paths of the fields that the expressions use
    is_computed = False
    for source in sources(task):
        if plain := _PLAIN_VALUE.fullmatch(source.strip()):
            fields.setdefault(plain[1], []).append(plain[2].split(".")[1:])
            continue
        for name in filter(_is_fanout_variable, references(source)):
            fields.setdefault(name, []).append([])
            is_computed = True
    if not fields or (not task.cache.key and mentions(task, ITEM)):
        return None
    axes = {"item": foreach or (), **{f"matrix.{key}": values for key, values in task.matrix.items()}}
    for name, values in axes.items():
        distinct = {encode([_field(value, path) for path in fields.get(name, ())]) for value in values}
        if len(distinct) < len(values):
            return "index"
    return "values" if is_computed else "expressions"


def identity_values(task: Task, identity: ItemIdentity, index: int, binding: dict[str, Any]) -> Any:
    """Return the values to add to the cache key of the item with this `index` and these fan-out values."""
    if identity == "expressions":
        return None
    if identity == "index":
        return index, binding
    values = {"item": binding.get("item"), **{f"matrix.{key}": v for key, v in binding.get("matrix", {}).items()}}
    used = names_used(task)
    return {name: value for name, value in values.items() if name in used}


def _is_fanout_variable(name: str) -> bool:
    return name.startswith(("item", "matrix."))


def _field(value: Any, path: list[str]) -> Any:
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value
