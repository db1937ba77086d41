"""Which names an expression may use, and of which type each is.

A `Scope` is made once per document (`Scope.of_spec`) and narrowed to each task (`for_task`, `for_task_once`). It
answers one question, `type_of(name)`; it never evaluates. Called by `program.py` and by `core/document`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from ffd.core.expr.limits import Problem
from ffd.core.spec import Spec, Task
from ffd.core.text import did_you_mean

# Types of expressions, by the names that users know. `dyn` is "only known when it runs".
SCALARS = ("int", "float", "string", "bool", "dyn")
LISTS = tuple(f"list<{name}>" for name in SCALARS)

_DECLARED = {"uri": "string", "json": "dyn", "list": "list<dyn>", "map": "map"}
_RUN = {"id": "string", "handle": "string", "name": "string", "attempt": "int", "state": "string", "project": "string"}
_NEAREST_CANDIDATES = 2_000


def declared_type(declared: str, *, fanout: bool = False) -> str:
    """Type of a declared param or output (`spec.ParamType`, `spec.OutputType`); of a fan-out it is a list of them."""
    name = _DECLARED.get(declared, declared)
    return f"list<{name}>" if fanout else name


def element_type(kind: str) -> str:
    """Type of an element: `int` for `list<int>`, `dyn` for `dyn`, "" for what is not a list."""
    if kind == "dyn":
        return kind
    return kind[5:-1] if kind.startswith("list<") else ""


def value_type(values: Iterable[Any]) -> str:
    """The one scalar type that all the values have, else `dyn`."""
    names = {bool: "bool", int: "int", float: "float", str: "string"}
    found = {names.get(type(value), "dyn") for value in values}
    return found.pop() if len(found) == 1 else "dyn"


def nearest(word: str, known: Iterable[str]) -> str:
    """`did you mean ...?`, or "" when nothing is near. Looks at no more than a bounded number of similar words."""
    similar = [name for name in known if name[:1] == word[:1] or abs(len(name) - len(word)) <= 1]
    return did_you_mean(word, similar[:_NEAREST_CANDIDATES], template="`{}`")


class Scope(msgspec.Struct, frozen=True):
    """`tasks` maps each task to its outputs and their types (already lists for a fan-out). An artifact `a` is one, and
    has `a.uri` and others beside it.

    `item` is "" where there is no `foreach`. `is_once`: evaluated before the task has items. `is_final`: the
    expression belongs to a `finally` task, which sees `run.state`. `is_submitted` False: evaluated when the workflow is
    submitted, with nothing but params.
    """

    params: Mapping[str, str] = {}
    tasks: Mapping[str, Mapping[str, str]] = {}
    item: str = ""
    matrix: Mapping[str, str] = {}
    is_once: bool = False
    is_final: bool = False
    is_submitted: bool = True

    @classmethod
    def of_spec(cls, spec: Spec) -> Scope:
        """The names that all tasks of the document share."""
        return cls(
            params={param.name: declared_type(param.type) for param in spec.params},
            tasks={task.name: output_types(task) for task in (*spec.tasks, *spec.finally_tasks)},
        )

    def for_task(self, task: Task, *, is_final: bool = False) -> Scope:
        """The scope of what is evaluated for each item of the task. `when` and `foreach` use `for_task_once`."""
        item = ""
        if task.foreach is not None:
            item = value_type(task.foreach) if isinstance(task.foreach, tuple) else "dyn"
        matrix = {key: value_type(values) for key, values in task.matrix.items()}
        return msgspec.structs.replace(self, item=item, matrix=matrix, is_final=is_final)

    def for_task_once(self, *, is_final: bool = False) -> Scope:
        """The scope of `when` and `foreach`: evaluated once per task, so without `item` and `matrix`."""
        return msgspec.structs.replace(self, item="", matrix={}, is_once=True, is_final=is_final)

    def type_of(self, name: str) -> str | Problem:
        """Type of a name that `lexer.references` found, or why it cannot be used here."""
        root, _, rest = name.partition(".")
        if root == "params":
            return self.params.get(rest) or _unknown("param", rest, self.params)
        if not self.is_submitted:
            return Problem(
                f"`{name}` is not known yet: this field is settled when the workflow is submitted, by `params`"
            )
        if root == "tasks":
            return self._task_type(rest)
        if root == "item":
            return self.item or self._no_item("item", "foreach")
        if root == "matrix":
            if not self.matrix:
                return self._no_item("matrix", "matrix")
            return self.matrix.get(rest) or _unknown("matrix key", rest, self.matrix)
        if rest == "state" and not self.is_final:
            return Problem("`run.state` is known only to tasks under `finally`")
        return _RUN.get(rest) or _unknown("field of `run`", rest, _RUN)

    def _no_item(self, name: str, field: str) -> Problem:
        if self.is_once:
            return Problem(f"`{name}` is not known yet: this is evaluated once, before the task has items")
        return Problem(f"`{name}` exists only where the task has `{field}`")

    def _task_type(self, rest: str) -> str | Problem:
        task, _, what = rest.partition(".")
        outputs = self.tasks.get(task)
        if outputs is None:
            return _unknown("task", task, self.tasks)
        if what == "state":
            return "string"
        if what == "attempts":
            return "int"
        kind, _, output = what.partition(".")
        if output in outputs:
            return outputs[output]
        if kind == "artifacts":
            return _unknown_artifact(task, output, outputs)
        problem = _unknown("output", output, [name for name in outputs if "." not in name])
        hint = problem.hint or f"declare it: tasks.{task}.outputs: {{{output}: string}}"
        return Problem(f"task `{task}` declares no output `{output}`", hint=hint)


def output_types(task: Task) -> dict[str, str]:
    """Type of each declared output of the task, as other tasks see it."""
    kinds = dict(task.outputs)
    for name in filter(task.is_artifact, task.outputs):
        kinds |= task.types_of(name)
    return {name: declared_type(kind, fanout=task.is_fanout) for name, kind in kinds.items()}


def _unknown_artifact(task: str, what: str, outputs: Mapping[str, str]) -> Problem:
    """`what`: its name, and what to read of it."""
    artifact, _, field = what.partition(".")
    known = [name.partition(".")[0] for name in outputs if name.endswith(".uri")]
    if artifact in known:
        fields = [name.partition(".")[2] for name in outputs if name.startswith(f"{artifact}.")]
        hint = (
            "of what lies elsewhere, nothing else is known" if field in ("size", "sha256") else nearest(field, fields)
        )
        return Problem(f"artifact `{artifact}` has no `{field}`; it has {', '.join(fields)}", hint=hint)
    if artifact in outputs:
        hint = f"it is an output: write tasks.{task}.outputs.{artifact}"
    else:
        hint = nearest(artifact, known) or f"declare it: tasks.{task}.artifacts: {{{artifact}: {{path: ...}}}}"
    return Problem(f"task `{task}` declares no artifact `{artifact}`", hint=hint)


def _unknown(kind: str, name: str, known: Iterable[str]) -> Problem:
    return Problem(f"unknown {kind} `{name}`", hint=nearest(name, known))
