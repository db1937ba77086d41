"""Fields that are settled when a workflow is submitted: `${{ }}` in them sees `params` and nothing else.

    params: {gpu: H100, count: 8}
    tasks:
      train: {run: train.py, resources: {gpus: "${{ params.gpu }}:${{ params.count }}"}}

is read as `gpus: H100:8`. Each expression is replaced by its value before anything else is checked, so every check, and
all that comes later, sees values. Where a param has no value yet (`ffd lint`, and the param is required) only the
expressions are checked, and the field is left out.

Called by `compile.py`, first of all. Fields whose expressions are evaluated later are in `texts.py`.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from typing import Any

from msgspec import UNSET

from ffd.core.document.diagnostics import Faults, Nowhere, Path
from ffd.core.document.limits import DocumentLimits
from ffd.core.document.params import Given, compile_params, known_values
from ffd.core.document.raw import RawDocument
from ffd.core.expr import ExprError, Program, Scope, compile_expr, declared_type, evaluate, parse_text, render_text
from ffd.core.spec import Param

DOCUMENT_FIELDS = ("description", "labels", "priority", "max_parallel", "fail_fast", "timeout", "ttl", "storage")
TASK_FIELDS = ("image", "resources", "gang", "max_parallel", "retry", "timeout", "volumes", "template", "approve")
GROUPS = ("tasks", "finally", "on_exit")


class NotYet(Exception):
    """An expression has no value: it is wrong, or a param is not given yet."""


class SubmitTimeEvaluator:
    """Of one document. `has_expressions`: what was settled depends on the params."""

    def __init__(self, mapping: dict[str, Any], given: Given, faults: Faults, limits: DocumentLimits) -> None:
        self.mapping = mapping
        self.given = given
        self.faults = faults
        self.limits = limits
        self.has_expressions = False

    def settled(self) -> dict[str, Any]:
        """The document with values for these expressions. What was given is not changed."""
        found = dict(self._fields(self.mapping, DOCUMENT_FIELDS, ()))
        if "defaults" in found:
            found["defaults"] = self._fields(found["defaults"], TASK_FIELDS, ("defaults",))
        for group in GROUPS:
            tasks = found.get(group)
            if isinstance(tasks, dict):
                found[group] = {name: self._fields(task, TASK_FIELDS, (group, name)) for name, task in tasks.items()}
        return found

    def _fields(self, holder: Any, fields: Iterable[str], path: Path) -> Any:
        """A map with values for the expressions in these fields; the same one where there are none, or what is no
        map."""
        if not isinstance(holder, dict):
            return holder
        found = holder
        for field in fields:
            if field not in holder or not _mentions(holder[field]):
                continue
            self.has_expressions = True
            found = dict(found) if found is holder else found
            try:
                found[field] = self._value(holder[field], (*path, field))
            except NotYet:
                del found[field]
        return found

    def _value(self, value: Any, path: Path) -> Any:
        if isinstance(value, str):
            return self._text(value, path) if "${{" in value else value
        if isinstance(value, list):
            return self._all([(index, child) for index, child in enumerate(value)], path)
        if isinstance(value, dict):
            for key in value:
                if isinstance(key, str) and "${{" in key:
                    self.faults.add((*path, key), "a key is fixed, and takes no expression", key=True)
            return dict(zip(value, self._all(list(value.items()), path), strict=True))
        return value

    def _all(self, children: list[tuple[Any, Any]], path: Path) -> list[Any]:
        """Every one is checked before the first that has no value yet ends it."""
        found, is_complete = [], True
        for step, child in children:
            try:
                found.append(self._value(child, (*path, step)))
            except NotYet:
                is_complete = False
        if not is_complete:
            raise NotYet
        return found

    def _text(self, source: str, path: Path) -> Any:
        try:
            text = parse_text(source)
        except ExprError as error:
            self._say(error, path)
            raise NotYet from None
        if isinstance(text, str):
            return text
        programs: dict[str, Program] = {}
        for number, expression in enumerate(text.expressions, 1):
            try:
                programs[expression] = compile_expr(expression, self._scope, limits=self.limits.expressions)
            except ExprError as error:
                self._say(error, path, expression, number)
        names = [name for program in programs.values() for name in program.names]
        for name in names:
            if name.removeprefix("params.") in self.given.later:
                message = f"`{name}` is not known yet: an output is passed for it, and this field is settled at submit"
                self.faults.add(path, message, hint="pass a value, or an expression over `params`", text=name)
        if len(programs) < len(set(text.expressions)) or not all(name in self._values for name in names):
            raise NotYet
        try:
            return render_text(text, lambda expression: evaluate(programs[expression], self._values))
        except ExprError as error:
            self._say(error, path)
            raise NotYet from None

    def _say(self, error: ExprError, path: Path, expression: str = "", number: int = 0) -> None:
        for problem in error.problems:
            self.faults.add(
                path,
                problem.message,
                hint=problem.hint,
                code="expression",
                text=expression,
                template=number,
                offset=max(problem.offset, 0),
            )

    @cached_property
    def _declared(self) -> tuple[Param, ...]:
        written = self.mapping.get("params")
        silent = Faults(Nowhere(), self.limits.faults_count)  # they are checked, and their faults told, in their turn
        return compile_params(written, silent, self.limits) if isinstance(written, dict) else ()

    @cached_property
    def _values(self) -> dict[str, Any]:
        """By the names that expressions use."""
        known = known_values(self._declared, self.given, self.limits)
        return {f"params.{name}": value for name, value in known.items()}

    @cached_property
    def _scope(self) -> Scope:
        return Scope(params={param.name: declared_type(param.type) for param in self._declared}, is_submitted=False)


def is_settled(raw: RawDocument) -> bool:
    """Is there nothing to settle in a document that was read without this module?"""
    tasks = [*raw.tasks.values()]
    for more in (raw.finally_, raw.on_exit):
        tasks += () if more is UNSET else more.values()
    values = [getattr(raw, field) for field in DOCUMENT_FIELDS]
    values += [getattr(task, field) for task in tasks for field in TASK_FIELDS]
    return not any("${{" in repr(value) for value in values if value is not UNSET)


def _mentions(value: Any) -> bool:
    """Does an expression stand anywhere in it?"""
    if isinstance(value, str):
        return "${{" in value
    if isinstance(value, dict):
        return any(_mentions(key) or _mentions(child) for key, child in value.items())
    return isinstance(value, list) and any(map(_mentions, value))
