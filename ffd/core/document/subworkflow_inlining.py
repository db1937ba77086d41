"""Puts the tasks of workflows that are used into the graph of the one that uses them.

    train: {use: ./train.yaml, needs: [prepare]}      train__load needs prepare; train__fit needs train__load;
                                                      train needs train__fit, has no items, and so runs nothing

`train` itself stays: what needs it waits for all of that workflow, and its state says how that went. Who has to run
after a failure, too, needs each task: with `fail_fast`, only what needs the failed one as `done` still starts.

    report: {needs: {train: done}}                    report needs train, train__load and train__fit, each as `done`

Names in expressions follow. Called by `compile.py` when all is checked; pure, from one `Spec` to another.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from ffd.core.document.cache import has_uncached_dependency, names_used, warn_of_need
from ffd.core.document.diagnostics import Faults, quote
from ffd.core.document.limits import DocumentLimits
from ffd.core.document.scalars import NAME
from ffd.core.expr import LIMITS, ExprError, references, renamed
from ffd.core.spec import Need, NeedOutcome, Param, Spec, Task, Template, Text

Rename = Callable[[str], str]
_NAME = re.compile(r"[\w.]+")


class Child(NamedTuple):
    """One use of a workflow. `prefix` begins the names of its tasks and params. `later`: params whose values tasks will
    make, with the expressions that yield them."""

    prefix: str
    spec: Spec
    values: Mapping[str, Any]
    later: dict[str, str]


class Subworkflow(NamedTuple):
    """What a task with `use` stands for. `outputs`: name -> the tasks of the workflow that declare it."""

    children: tuple[Child, ...]
    outputs: Mapping[str, list[Task]]
    is_fanout: bool


def with_used(spec: Spec, used: Mapping[str, Subworkflow], faults: Faults, limits: DocumentLimits) -> Spec:
    """`used`: by the names of the tasks that use them. Faults: what does not fit into one graph."""
    try:
        found = _with_used(spec, used, _Names(used, limits.edges_count))
    except ExprError as error:
        faults.add(("tasks",), error.message, hint=error.hint, code="limit")
        return spec
    _check_names(spec, used, faults)
    _check_caches(found, used, faults)
    count = len(found.tasks) + len(found.finally_tasks)
    if count > limits.tasks_count:
        message = f"{count} tasks with those of the workflows that are used, at most {limits.tasks_count} are allowed"
        faults.add(("tasks",), f"{message} (limit tasks_count)", code="limit", key=True)
    return found


def _check_names(spec: Spec, used: Mapping[str, Subworkflow], faults: Faults) -> None:
    """Each is another one, and is a name."""
    taken = {one.name for one in (*spec.tasks, *spec.finally_tasks)}
    params = {one.name for one in spec.params}
    for user, one in used.items():
        for child in one.children:
            tasks = [child.prefix + task.name for task in (*child.spec.tasks, *child.spec.finally_tasks)]
            passed = [child.prefix + param.name for param in child.spec.params]
            for kind, names, others in (("task", tasks, taken), ("param", passed, params)):
                for name in names:
                    if not NAME.fullmatch(name):
                        message = f"the {kind} {quote(name, length=140)} of it has a name of more than 63 characters"
                        faults.add(("tasks", user), message, hint="give one of these a shorter name", key=True)
                        return
                    if name in others:
                        message = f"there is another {kind} {quote(name)}, as one of it is called"
                        faults.add(("tasks", user), message, hint="rename one of them", key=True)
                        return
                others.update(names)


def _check_caches(found: Spec, used: Mapping[str, Subworkflow], faults: Faults) -> None:
    """Warn of `cache` that has no effect because of a task in another document. `check_caches` does so within one."""
    tasks = {task.name: task for task in found.tasks}
    users = {
        child.prefix + task.name: (user, child.prefix)
        for user, one in used.items()
        for child in one.children
        for task in child.spec.tasks
    }
    for task in found.tasks:
        if task.cache is None or task.cache.key:
            continue
        home = users.get(task.name)
        for need in task.needs:
            is_other = users.get(need.task) != home and not tasks[need.task].is_workflow
            if is_other and has_uncached_dependency(need, task, tasks):
                warn_of_need(task, need, ("tasks", home[0] if home else task.name), faults)
                break


def _with_used(spec: Spec, used: Mapping[str, Subworkflow], names: _Names) -> Spec:
    tasks: list[Task] = []
    finals: list[Task] = []
    params = list(spec.params)
    for task in spec.tasks:
        outer = replace(_renamed(task, names.of), needs=names.needs(task))
        if task.name not in used:
            tasks.append(outer)
            continue
        ends: list[Need] = []
        for child in used[task.name].children:
            inner, last = _placed(child, outer, names)
            tasks += inner
            finals += last
            params += [_passed(param, child) for param in child.spec.params if param.name not in child.later]
            ends += [Need(child.prefix + name, "not-failed") for name in _ends(child.spec.tasks)]
        tasks.append(Task(task.name, "run", (*outer.needs, *ends), outer.when, foreach=(), line=task.line))
    finals += [_renamed(task, names.of) for task in spec.finally_tasks]
    return replace(spec, tasks=tuple(tasks), finally_tasks=tuple(finals), params=tuple(params))


class _Names:
    """Turns names of one document into those of the whole graph. `needs_count`: so many needs may be added to it."""

    def __init__(self, used: Mapping[str, Subworkflow], needs_count: int) -> None:
        self._used = used
        self._limit = self._left = needs_count

    def take(self, needs_count: int) -> None:
        """Count what is added. ExprError: it is too much."""
        self._left -= needs_count
        if self._left < 0:
            raise ExprError(f"with the workflows that are used, more than {self._limit} needs (limit edges_count)")

    def of(self, name: str) -> str:
        root, _, rest = name.partition(".")
        task, _, what = rest.partition(".")
        if root != "tasks" or task not in self._used:
            return name
        used = self._used[task]
        if what == "state":
            return _state(task, used.children)
        output = what.split(".")[1]
        found = [f"tasks.{child.prefix}{used.outputs[output][0].name}.{what}" for child in used.children]
        return f"[{', '.join(found)}]" if used.is_fanout else found[0]

    def needs(self, task: Task) -> tuple[Need, ...]:
        """Those of the document, and tasks of the workflows that it needs: all of them where it needs one as `done`
        (see above). With `cache` those whose outputs it reads, or all: when they are others, so is its result."""
        found = list(task.needs)
        for need in task.needs:
            if need.task not in self._used or (need.outcome != "done" and task.cache is None):
                continue
            used = self._used[need.task]
            names = [one.name for one in used.children[0].spec.tasks] if used.children else []
            if need.outcome != "done":
                starts = (f"tasks.{need.task}.outputs.", f"tasks.{need.task}.artifacts.")
                read = {name.split(".")[3] for name in names_used(task) if name.startswith(starts)}
                names = sorted({used.outputs[output][0].name for output in read}) or names
            self.take(len(used.children) * len(names))
            outcome: NeedOutcome = "done" if need.outcome == "done" else "not-failed"
            found += [Need(child.prefix + name, outcome) for child in used.children for name in names]
        return tuple(found)


def _state(task: str, children: Iterable[Child]) -> str:
    """`failed` when one of its tasks has failed that has no `allow_failure`: `train` itself is only skipped then."""
    states = [
        f"tasks.{child.prefix}{one.name}.state"
        for child in children
        for one in child.spec.tasks
        if not one.allow_failure
    ]
    return f'("failed" in [{", ".join(states)}] ? "failed" : tasks.{task}.state)' if states else f"tasks.{task}.state"


def _placed(child: Child, outer: Task, names: _Names) -> tuple[list[Task], list[Task]]:
    """Its tasks, and its `finally` tasks. `outer`: the task that uses it. What could start before all others has its
    `needs` and `when`, too; the rest follows. `finally` tasks run unless all of those were skipped."""
    later = {name: _enclosed(renamed(source, names.of)) for name, source in child.later.items()}
    reads_outer = False

    def rename(name: str) -> str:
        nonlocal reads_outer
        root, _, rest = name.partition(".")
        if root == "params" and rest in later:
            reads_outer = True
            return later[rest]
        return f"{root}.{child.prefix}{rest}" if root in ("params", "tasks") else name

    tasks = []
    firsts = []
    for task in child.spec.tasks:
        reads_outer = False
        moved = _moved(task, child.prefix, rename)
        is_first = all(need.outcome != "success" for need in task.needs)
        if is_first:
            firsts.append(moved.name)
            moved = replace(moved, when=_both(outer.when, moved.when))
        if is_first or reads_outer:
            names.take(len(outer.needs))
            moved = replace(moved, needs=(*moved.needs, *outer.needs))
        tasks.append(moved)
    sure = [child.prefix + task.name for task in child.spec.tasks if not (task.needs or task.when)][:1]
    is_certain = not (outer.needs or outer.when)
    begun = "" if is_certain else " || ".join(f'tasks.{name}.state != "skipped"' for name in sure or firsts)
    finals = [_moved(task, child.prefix, rename) for task in child.spec.finally_tasks]
    return tasks, [replace(task, when=_both(begun, task.when)) for task in finals]


def _moved(task: Task, prefix: str, rename: Rename) -> Task:
    gang = task.gang
    if gang.topology_with:
        gang = replace(gang, topology_with=tuple(prefix + name for name in gang.topology_with))
    needs = tuple(Need(prefix + need.task, need.outcome) for need in task.needs)
    return replace(_renamed(task, rename), name=prefix + task.name, needs=needs, gang=gang, line=0)


def _passed(param: Param, child: Child) -> Param:
    """With the value that it is given as its default: what is said of it at submit wins."""
    return replace(param, name=child.prefix + param.name, required=False, default=child.values.get(param.name))


def _ends(tasks: Iterable[Task]) -> list[str]:
    """Those whose failure would skip no other task."""
    tasks = tuple(tasks)
    needed = {need.task for task in tasks for need in task.needs if need.outcome in ("success", "not-failed")}
    return [task.name for task in tasks if task.name not in needed]


# ---------------------------------------------------------------------------------------------------- expressions


def _renamed(task: Task, rename: Rename) -> Task:
    """With other names in all expressions that are evaluated later."""

    def parts(value: Sequence[str]) -> list[str]:
        return [_source(part, rename) if at % 2 else part for at, part in enumerate(value)]

    def text(value: Text) -> Text:
        return value if isinstance(value, str) else Template(tuple(parts(value.parts)))

    def deep(value: Any) -> Any:
        if isinstance(value, dict):
            if set(value) == {"$cel"}:
                return {"$cel": parts(value["$cel"])}
            return {key: deep(child) for key, child in value.items()}
        return [deep(child) for child in value] if isinstance(value, list) else value

    checkpoint, cache = task.checkpoint, task.cache
    return replace(
        task,
        when=_source(task.when, rename),
        bindings={name: _source(source, rename) for name, source in task.bindings.items()},
        argv=tuple(map(text, task.argv)),
        with_=deep(task.with_),
        env={name: text(value) for name, value in task.env.items()},
        files={name: text(value) for name, value in task.files.items()},
        file_names={name: text(value) for name, value in task.file_names.items()},
        workdir=text(task.workdir),
        foreach=text(task.foreach) if isinstance(task.foreach, Template) else task.foreach,
        checkpoint=checkpoint and replace(checkpoint, path=text(checkpoint.path)),
        cache=cache and replace(cache, key=tuple(map(text, cache.key))),
    )


def _source(source: str, rename: Rename) -> str:
    found = renamed(source, rename)
    return source if found == source else _bounded(found, source)


def _bounded(found: str, written: str) -> str:
    """ExprError for one that got too large."""
    if len(found) > LIMITS.source_bytes or len(references(found)) > LIMITS.references:
        message = f"`{written:.100}` gets too large with what it stands for: it reads too many tasks, or a long value"
        raise ExprError(message, hint=f"at most {LIMITS.references} names and {LIMITS.source_bytes} bytes")
    return found


def _both(one: str, other: str) -> str:
    found = f"({one}) && ({other})" if one and other else one or other
    return _bounded(found, other or one)


def _enclosed(source: str) -> str:
    return source if _NAME.fullmatch(source) else f"({source})"


def as_cel(value: Any, binding: Mapping[str, Any]) -> str:
    """An expression that yields a value of `with`, in which `item` and `matrix` are those of one copy."""
    if isinstance(value, dict) and set(value) == {"$cel"}:
        parts = [
            renamed(part, lambda name: _literal(binding[name]) if name in binding else name) if at % 2 else part
            for at, part in enumerate(value["$cel"])
        ]
        if len(parts) == 3 and not parts[0] and not parts[2]:
            return parts[1]
        texts = (f"string({part})" if at % 2 else _literal(part) for at, part in enumerate(parts) if part)
        return " + ".join(texts)
    if isinstance(value, dict):
        return f"{{{', '.join(f'{_literal(key)}: {as_cel(child, binding)}' for key, child in value.items())}}}"
    if isinstance(value, list):
        return f"[{', '.join(as_cel(child, binding) for child in value)}]"
    return _literal(value)


def _literal(value: Any) -> str:
    """JSON is CEL, but for the sign of a number, which binds less than what follows."""
    text = msgspec.json.encode(value).decode()
    return f"({text})" if text.startswith("-") else text
