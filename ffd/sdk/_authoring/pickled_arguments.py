"""Check the arguments of `ffd.Pickled` parameters at submission, so that mistakes show before any task runs.

A *placeholder* stands for a value that exists only in the run, such as a task's result. Its `kind` is its type, or None
if that is unknown.
"""

from __future__ import annotations

import re
from typing import Any

from ffd.sdk._authoring.builder import current_draft
from ffd.sdk._authoring.pickled import PICKLED
from ffd.sdk._authoring.placeholders import AuthoringError, ListOf, Placeholder, depends_on_run, kind_of, value_of


def check_pickled_argument(hint: Any, value: Any, where: str, foreach: Any) -> None:
    """Raise AuthoringError if `value` does not match the annotation `hint`, either `Pickled` or `list[Pickled]`.

    `where` describes the argument in the error. `foreach` is the receiving task's `foreach` field, or None.
    """
    kind = kind_of(value)
    if not _may_be_files(value, foreach):
        advice = "pass the result of a task that returns ffd.Pickled[T]; to pass a constant, create it in such a task"
        raise AuthoringError(f"{where} receives a value that is not a pickled result", hint=advice)
    if isinstance(kind, ListOf) and isinstance(kind.element, ListOf):
        advice = "select one of them, or combine each inner list in a task of the sub-workflow"
        raise AuthoringError(f"{where} receives a list of lists of results", hint=advice)
    if hint is PICKLED and isinstance(kind, ListOf):
        advice = "annotate it as list[ffd.Pickled[T]], select one element, or use .map(...)"
        raise AuthoringError(f"{where} receives a list of results", hint=advice)
    if hint is not PICKLED and kind is PICKLED:
        raise AuthoringError(f"{where} receives one pickled result", hint="annotate it as ffd.Pickled[list[T]]")


def _may_be_files(value: Any, foreach: Any) -> bool:
    if isinstance(value, (list, tuple)):
        return all(_may_be_files(each, foreach) for each in value)
    if not isinstance(value, Placeholder):
        return isinstance(value, str) and depends_on_run(value)  # an expression that the user has written out
    placeholder = value_of(value)
    if placeholder.is_file:
        return True
    if placeholder.kind not in (None, ListOf(None)):
        return False
    source = placeholder.source
    if source == "item" and isinstance(foreach, str):
        source = foreach.removeprefix("${{ ")
    # Only the daemon knows the type of a result that a sub-workflow declares with an expression.
    producer = re.match(r"tasks\.(\w+)", source)
    tasks = current_draft().tasks
    return producer is not None and producer[1] in tasks and "use" in tasks[producer[1]][1]
