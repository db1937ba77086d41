"""What expressions see, and their evaluation for one task or item: params, outputs of succeeded tasks, item, run.

Only the names that an expression mentions are looked up. Called by `finish` (when, foreach), `launch` and `views`.
Raises `expr.ExprError` with a reason for the user; never changes state.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from ffd.core.document.scalars import is_file_path
from ffd.core.expr import (
    LIMITS,
    Expect,
    ExprError,
    Meter,
    NoValue,
    evaluate,
    references,
    render_content,
    render_string,
    render_text,
)
from ffd.core.spec import JOINT, Task, Template, Text
from ffd.core.workflow.fanout import binding, item_count
from ffd.core.workflow.live import LiveTask, LiveWorkflow


def _too_long(sources: tuple[str, ...]) -> ExprError:
    """Says what takes a value that a command does not."""
    named = " and ".join(f"`{source}`" for source in sources)
    reference = re.search(r"tasks\.(\w+)\.outputs\.(\w+)", named)
    read = f', or read it with ffd.get_input("{reference[1]}.{reference[2]}")' if reference else ""
    most = f"{LIMITS.text_bytes:,} bytes, limit text_bytes"
    return ExprError(
        f"{named} is longer than a command, a variable or a path can be ({most}): write it to a file with `files`, "
        f"pass it to a function with `call` and `with`{read}",
        field="text_bytes",
    )


def _is_of_item(text: Template) -> bool:
    """May it differ from item to item?"""
    names = (name for source in text.expressions for name in references(source))
    return any(name.startswith(("item", "matrix")) for name in names)


class Values(Mapping[str, Any]):
    """Names (`params.x`, `tasks.t.outputs.o`, `item`, `run.id` ...) -> values, for item `index` of `task`; -1 = for the
    task as a whole (`when`, `foreach`), which has no item. A name without a value now is simply not in the mapping."""

    def __init__(self, live: LiveWorkflow, task: Task, index: int = -1, meter: Meter | None = None) -> None:
        self._live = live
        self._task = task
        self._index = index
        self._meter = meter

    def __getitem__(self, name: str) -> Any:
        root, _, rest = name.partition(".")
        return _ROOTS[root](self, rest)

    def __contains__(self, name: object) -> bool:
        try:
            self[str(name)]
        except KeyError:
            return False
        return True

    def __iter__(self) -> Iterator[str]:
        raise TypeError("values are looked up, never listed")

    def __len__(self) -> int:
        raise TypeError("values are looked up, never listed")

    def binding(self) -> dict[str, Any]:
        return binding(self._task, foreach_values(self._live, self._task), self._index) if self._index >= 0 else {}

    # ------------------------------------------------------------------------------------------------ evaluation

    def source(self, source: str, expect: Expect = "any") -> Any:
        """The value of one expression."""
        program = self._live.dag.program(self._task, source, once=self._index < 0, expect=expect)
        return evaluate(program, self, meter=self._meter)

    def source_string(self, source: str) -> str:
        return self.string(Template(("", source, "")))

    def string(self, text: Text) -> str:
        """A text with its expressions filled in, always a string, as arguments and variables take it."""
        if isinstance(text, str):
            return text
        try:
            return render_string(render_text(text, self.source))
        except ExprError as error:
            if error.field != "text_bytes":
                raise
            raise _too_long(text.expressions) from None

    def files(self, shared: dict[str, str]) -> dict[str, str]:
        """The task's files, path -> content. Contents may be large: they are no arguments. `shared`: those that are the
        same for all items, by path as written; items that start together hold one copy."""
        found: dict[str, str] = {}
        left_bytes = LIMITS.files_bytes
        for name, text in self._task.files.items():
            path = self.string(self._task.file_names.get(name, name))
            if not is_file_path(path):
                raise ExprError(f"files: `{name}` is {path!r:.80} here, which is no path inside the working directory")
            if path in found:
                raise ExprError(f"files: two of them are {path!r:.80} here")
            found[path] = shared[name] if name in shared else render_content(text, self.source)
            if isinstance(text, Template) and not _is_of_item(text):
                shared[name] = found[path]
            left_bytes -= len(found[path].encode("utf-8", "replace"))
            if left_bytes < 0:
                most = f"{LIMITS.files_bytes:,} bytes (limit files_bytes)"
                raise ExprError(f"files: with `{name}` they have more than {most}", field="files_bytes")
        return found

    def deep(self, value: Any) -> Any:
        """Plain data in which `{"$cel": [part, ...]}` stands for a template."""
        if isinstance(value, dict):
            if set(value) == {"$cel"}:
                return render_text(Template(tuple(value["$cel"])), self.source)
            return {key: self.deep(child) for key, child in value.items()}
        return [self.deep(child) for child in value] if isinstance(value, list) else value

    # --------------------------------------------------------------------------------------------------- look-up

    def _param(self, name: str) -> Any:
        return self._live.row.params[name]

    def _of_task(self, rest: str) -> Any:
        name, _, what = rest.partition(".")
        task = self._live.tasks[name]
        if what == "state":
            return task.row.state
        if what == "attempts":
            return max((item.number for item in task.items), default=0)
        output, _, field = what.partition(".")[2].partition(".")
        try:
            value = output_value(self._live, name, output)
        except KeyError:
            raise NoValue(_why_unset(task, name, output)) from None
        return _of_artifact(value, field) if field else value

    def _item(self, rest: str) -> Any:
        value: Any = self.binding()["item"]
        for key in rest.split(".") if rest else ():
            value = value[key]
        return value

    def _matrix(self, key: str) -> Any:
        return self.binding()["matrix"][key]

    def _run(self, field: str) -> Any:
        row = self._live.row
        return {
            "id": str(row.id),
            "handle": row.handle,
            "name": row.name,
            "project": row.project,
            "attempt": row.round,
            "state": row.verdict or "succeeded",
        }[field]


_ROOTS = {
    "params": Values._param,
    "tasks": Values._of_task,
    "item": Values._item,
    "matrix": Values._matrix,
    "run": Values._run,
}


def foreach_values(live: LiveWorkflow, task: Task) -> list[Any] | tuple[Any, ...] | None:
    """The list an opened task runs over: literal in the document, or evaluated and stored when it opened."""
    return task.foreach if isinstance(task.foreach, tuple) else live.tasks[task.name].row.foreach


def output_value(live: LiveWorkflow, name: str, output: str) -> Any:
    """One output of a succeeded task (semantics rule 4); a list in item order for a fan-out. KeyError when the task did
    not succeed or an item never set it."""
    task = live.tasks[name]
    if task.row.state != "succeeded":
        raise KeyError(output)
    values = [(item.outputs or {})[output] for item in task.items]
    return values if live.dag.tasks[name].is_fanout else values[0]


def _of_artifact(value: Any, field: str) -> Any:
    """Its `uri`, `size` or `sha256`; of a fan-out a list."""
    found = [
        one.get(field) if isinstance(one, dict) else None for one in (value if isinstance(value, list) else [value])
    ]
    if None in found:
        raise NoValue("it was not recorded: see the log of the task that has the artifact")
    return found if isinstance(value, list) else found[0]


def _why_unset(task: LiveTask, name: str, output: str) -> str:
    """Why an output cannot be read, in words: its task did not succeed, or succeeded without it; "" when nobody knows
    more."""
    if task.row.state != "succeeded":
        count = sum(item.state == "succeeded" for item in task.items)
        part = f" ({count} of its {len(task.items)} items succeeded)" if len(task.items) > 1 else ""
        ended = "failed" if task.row.state == "failed" else f"was {task.row.state}"
        return f"{name} {ended}{part}, and only a task that succeeded has outputs"
    index, item = next((index, item) for index, item in enumerate(task.items) if output not in (item.outputs or {}))
    warnings = item.warnings or {}
    who = f"{name}[{index}]: " if len(task.items) > 1 else ""
    return who + "; ".join(warnings[about] for about in (output, "") if about in warnings)


def output_values(live: LiveWorkflow, name: str) -> dict[str, Any]:
    """All outputs that a succeeded task did set, those last that it does not declare; of a workflow that is used those
    of its tasks."""
    if live.dag.tasks[name].is_workflow:
        return _outputs_within(live, name)
    found: dict[str, Any] = {}
    items = live.tasks[name].items
    more = items[0].outputs or {} if items else {}
    for output in dict.fromkeys((*live.dag.tasks[name].outputs, *more)):
        try:
            found[output] = output_value(live, name, output)
        except KeyError:
            continue
    return found


def _outputs_within(live: LiveWorkflow, name: str) -> dict[str, Any]:
    """Of a workflow that is used; of a fan-out lists, as expressions see them, of what all its copies have set."""
    copies: dict[str, dict[str, Any]] = {}  # by what the names of its tasks begin with, the last one first
    own = re.compile(rf"{name}(_\d+)?{JOINT}")
    is_fanout = False
    for at in range(live.dag.vertices[name].order - 1, -1, -1):  # they stand right before it
        inner = live.dag.names[at]
        start = own.match(inner)
        if start is None:
            break
        is_fanout = start[1] is not None
        found = copies.setdefault(start[0], {})
        if live.tasks[inner].row.state == "succeeded" and not live.dag.tasks[inner].is_workflow:
            copies[start[0]] = output_values(live, inner) | found
    all_ = list(reversed(copies.values()))
    if not is_fanout:
        return all_[0] if all_ else {}
    return {output: [one[output] for one in all_] for output in all_[0] if all(output in one for one in all_)}


def is_true(live: LiveWorkflow, task: Task, meter: Meter) -> bool:
    """The task's `when`."""
    return bool(Values(live, task, meter=meter).source(task.when, "bool"))


def fan_out(live: LiveWorkflow, task: Task, room: Mapping[str, int], meter: Meter) -> tuple[list[Any] | None, int]:
    """(the evaluated `foreach` list when it is an expression, number of items). `room`: the most items, by limit."""
    foreach: list[Any] | None = None
    if isinstance(task.foreach, Template):
        foreach = Values(live, task, meter=meter).source(task.foreach.parts[1], "list")
    literal = task.foreach if isinstance(task.foreach, tuple) else None
    count = item_count(task, foreach if literal is None else literal)
    for limit, most in room.items():
        if count > max(most, 1):  # a plain task always fits: it was counted when it was submitted
            raise ExprError(f"{count} items, limits.{limit} leaves room for {max(most, 0)}", field=f"limits.{limit}")
    return foreach, count
