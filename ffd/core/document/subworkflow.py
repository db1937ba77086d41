"""`use`: the workflow that a task stands for. Finds its document, gives it its params, has it compiled.

    train: {use: ./train.yaml, with: {lr: "${{ params.lr }}", data: "${{ tasks.prepare.outputs.path }}"}}

`lr` has its value when the workflow is submitted: it becomes a param `train__lr`. `data` has none yet: its expression
takes the place of `params.data` in that document. A fan-out has a copy for each item. Called by `compile.py`, which
then lets `inline.py` put the tasks into the graph. No file is read here: what a document uses comes along with it.
"""

from __future__ import annotations

import itertools
import posixpath
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple, Protocol

from msgspec import UNSET
from msgspec.structs import replace

from ffd.core.document.diagnostics import Compiled, Fault, Faults, Locate, Path, quote, show_path
from ffd.core.document.interpolation import Site
from ffd.core.document.limits import DocumentLimits
from ffd.core.document.params import Given, known_values, value_of
from ffd.core.document.raw import RawTask
from ffd.core.document.scalars import InvalidScalar
from ffd.core.document.subworkflow_inlining import Child, Subworkflow, as_cel
from ffd.core.expr import ExprError, Scope, compile_expr, declared_type, evaluate, nearest, references, render_text
from ffd.core.spec import JOINT, OutputType, Param, Spec, Task, Template

ENDINGS = (".yaml", ".yml", ".json")
_FIELDS = (  # what a task with `use` may have; the last three are refused already
    "use", "with_", "needs", "when", "foreach", "matrix", "run", "command", "call",
)  # fmt: skip
_INSTEAD = {  # of the others
    "max_parallel": "`max_parallel` at the top of this document bounds all that runs at once",
    "outputs": "what its tasks declare is read as tasks.{name}.outputs.OUTPUT",
    "approve": "write it in a task that this one needs",
}
_OF_ALL = ("max_parallel", "fail_fast", "timeout")  # what a document says of a whole workflow


class Readable(Protocol):
    """The text of a document, as `ffd.source` reads it."""

    @property
    def mapping(self) -> Any: ...
    @property
    def locate(self) -> Locate: ...
    @property
    def faults(self) -> tuple[Fault, ...]: ...
    @property
    def warnings(self) -> tuple[Fault, ...]: ...


class Library:
    """The documents that came along with one, by path; and how much of them is used. `read` gives None for another."""

    def __init__(self, read: Callable[[str], Readable | None] = lambda path: None) -> None:
        self._read = read
        self._known: dict[str, Readable | None] = {}
        self.uses_count = 0
        self.tasks_count = 0

    def find(self, path: str) -> Readable | None:
        if path not in self._known:
            self._known[path] = self._read(path)
        return self._known[path]


class Place(NamedTuple):
    """Where a document stands: its file, and through which lines of which files it came to be used."""

    library: Library
    file: str = ""
    trail: tuple[tuple[str, int], ...] = ()


class Document(NamedTuple):
    """One that is used. `within`: where it stands in the one that uses it; () = in a file of its own."""

    text: Readable
    place: Place
    within: Path = ()


class _NotYet(Exception):
    """No value can be told now. `is_later`: a task will make it; else it depends on a param that is not given."""

    def __init__(self, is_later: bool) -> None:
        super().__init__()
        self.is_later = is_later


class UseReader:
    """Of one document. `by_params`: given other params, it may be other tasks that are used."""

    def __init__(
        self,
        faults: Faults,
        limits: DocumentLimits,
        place: Place,
        locate: Locate,
        params: tuple[Param, ...],
        given: Given,
        compile_child: Callable[[Document, Given], Compiled],
    ) -> None:
        self.faults = faults
        self.limits = limits
        self.by_params = False
        self._place = place
        self._locate = locate
        self._given = given
        self._compile = compile_child
        self._values = {f"params.{name}": value for name, value in known_values(params, given, limits).items()}
        self._scope = Scope(params={param.name: declared_type(param.type) for param in params})

    def read(self, task: Task, raw: RawTask, path: Path) -> Subworkflow | None:
        """None: there are faults."""
        before = len(self.faults)
        self._check_fields(task, raw, path)
        document = self._document(raw.use, (*path, "use"))
        bindings = self._bindings(task, path)
        if document is None or bindings is None:
            return None
        children: list[Child] = []
        compiled = None
        for index, binding in enumerate(bindings or [{}]):  # one that is used for nothing is checked all the same
            prefix = f"{task.name}_{index}{JOINT}" if task.is_fanout else f"{task.name}{JOINT}"
            known, later = self._passed(task, binding, path)
            if compiled is None or compiled.by_params:
                compiled = self._compile(document, self._given_to(prefix, known, later))
                self.by_params |= compiled.by_params
                self._tell(compiled, document)
            spec = compiled.spec
            if spec is None or len(self.faults) > before or not self._has_room(spec, path):
                return None
            if not index:
                self._check_names(task, spec, path)
                self._warn(spec, (*path, "use"))
            children.append(Child(prefix, spec, self._checked(spec, known, later, path), later))
            if len(self.faults) > before:
                return None
        return Subworkflow(tuple(children) if bindings else (), _outputs(children[0].spec), task.is_fanout)

    def read_all(
        self, tasks: tuple[Task, ...], raws: Mapping[str, RawTask], sites: Iterable[Site]
    ) -> tuple[tuple[Task, ...], dict[str, Subworkflow]]:
        """The tasks, those that use workflows with the outputs that others see of them; and what they use, by name."""
        used = {}
        for task in tasks:
            found = None if raws[task.name].use is UNSET else self.read(task, raws[task.name], ("tasks", task.name))
            if found is not None:
                used[task.name] = found
        outputs = {name: _types(one.outputs) for name, one in used.items()}
        for site in sites:
            for name in references(site.source):
                parent, _, what = name.removeprefix("tasks.").partition(".")
                is_of_used = name.startswith("tasks.") and parent in used
                if is_of_used and self._is_wrong(site, parent, what, used[parent]):
                    outputs[parent].setdefault(what.partition(".")[2], "json")  # it is told already
        for task in tasks:
            for need in task.needs:
                if need.outcome == "failed" and need.task in used:
                    hint = f'write needs: {{{need.task}: done}} and when: tasks.{need.task}.state == "failed"'
                    message = f"`{need.task}` is a workflow: it cannot be needed as `failed`"
                    self.faults.add(("tasks", task.name, "needs", need.task), message, hint=hint)
            for name in task.gang.topology_with:
                if name in used:
                    message = f"`{name}` is a workflow: its tasks run in several places"
                    self.faults.add(("tasks", task.name, "gang", "topology", "with"), message)
        return tuple([replace(one, outputs=outputs[one.name]) if one.name in used else one for one in tasks]), used

    def _is_wrong(self, site: Site, parent: str, what: str, used: Subworkflow) -> bool:
        output = what.split(".")[-1 if what in ("state", "attempts") else 1]
        declared = [task.name for task in used.outputs.get(output, ())]
        message, hint = "", ""
        if what == "attempts":
            message = f"`{parent}` is a workflow: it has no `attempts`"
        elif what != "state" and not declared:
            message = f"no task of the workflow `{parent}` declares an output {quote(output)}"
            hint = nearest(output, used.outputs)
        elif len(declared) > 1:
            message = f"several tasks of the workflow `{parent}` declare {quote(output)}: {', '.join(declared[:5])}"
            hint = "give these outputs different names"
        if message:
            self.faults.add(site.path, message, hint=hint, text=site.source, template=site.template, code="expression")
        return bool(message)

    def check_later(self, spec: Spec, used: Mapping[str, Subworkflow]) -> None:
        """Has each output that is passed to a param the type of that param?"""
        scope = Scope.of_spec(spec)
        for task in spec.tasks:
            children = used[task.name].children if task.name in used else ()
            for name, source in dict(children[0].later if children else {}).items():
                wanted = next(declared_type(one.type) for one in children[0].spec.params if one.name == name)
                try:
                    found = compile_expr(source, scope, limits=self.limits.expressions).type
                except ExprError as error:
                    self.faults.add(("tasks", task.name, "with", name), error.message, hint=error.hint)
                    continue
                if (found, wanted) == ("int", "float"):
                    for child in children:
                        child.later[name] = f"double({child.later[name]})"
                elif found != wanted and "dyn" not in (found, wanted) and (found[:5], wanted[:5]) != ("list<", "list<"):
                    message = f"`{name}` is {wanted} there, and this yields {found}"
                    self.faults.add(("tasks", task.name, "with", name), message)

    def _check_fields(self, task: Task, raw: RawTask, path: Path) -> None:
        for field in raw.__struct_fields__:
            if field not in _FIELDS and getattr(raw, field) is not UNSET:
                hint = _INSTEAD.get(field, "write it in the tasks of the workflow that is used").format(name=task.name)
                self.faults.add((*path, field), f"`{field}` is not for a task with `use`", hint=hint, key=True)

    # --- its document -------------------------------------------------------------------------------------------------

    def _document(self, use: Any, path: Path) -> Document | None:
        line = self._locate(path, key=True)[0]
        trail = (*self._place.trail, (self._place.file, line))
        if len(trail) > self.limits.use_depth_count:
            most = f"{self.limits.use_depth_count} (limit use_depth_count)"
            self.faults.add(path, f"workflows use each other more than {most} deep", code="limit", key=True)
            return None
        if isinstance(use, dict):
            text = _Part(use, self._locate, path)
            return Document(text, self._place._replace(trail=trail), path)
        if "${{" in use or "://" in use or "\0" in use or not use.endswith(ENDINGS):
            message = f"expected a workflow file, as ./train.yaml, or a whole workflow, got {quote(use)}"
            hint = "the name has to end with .yaml, .yml or .json"
            if "${{" in use or "://" in use:
                hint = "the name is fixed" if "${{" in use else "save the file here, and name that"
            self.faults.add(path, message, hint=hint)
            return None
        file = posixpath.normpath(posixpath.join(posixpath.dirname(self._place.file), use))
        files = [posixpath.normpath(one) for one, _ in trail]
        if file in files:
            ring = [f"{one} (line {at})" if at else one for one, at in trail[files.index(file) :]]
            message = f"these files use each other: {' -> '.join([*ring, file])}"
            self.faults.add(path, message, hint="remove one of these uses", code="cycle")
            return None
        found = self._place.library.find(file)
        if found is None:
            hint = "the path starts at the file that names it; over HTTP and gRPC its text goes into `documents`"
            if "\\" in use:
                hint = "write / between directories"
            self.faults.add(path, f"there is no file {quote(file, length=200)}", hint=hint, code="not_found")
            return None
        return Document(found, Place(self._place.library, file, trail))

    def _tell(self, compiled: Compiled, document: Document) -> None:
        """Its faults and warnings, with the file in which they are."""
        for fault in (*document.text.faults, *compiled.faults):
            self.faults.include(_placed(fault, document))
        for fault in (*document.text.warnings, *compiled.warnings):
            self.faults.include(_placed(fault, document), warning=True)

    def _has_room(self, spec: Spec, path: Path) -> bool:
        library = self._place.library
        library.uses_count += 1
        library.tasks_count += len(spec.tasks) + len(spec.finally_tasks) + len(spec.params)
        for count, limit, what in (
            (library.uses_count, "uses_count", "workflows are used"),
            (library.tasks_count, "used_tasks_count", "tasks and params are in the workflows that are used"),
        ):
            most = getattr(self.limits, limit)
            if count > most:
                self.faults.add(path, f"more than {most} {what} (limit {limit})", code="limit", key=True)
                return False
        return True

    def _warn(self, spec: Spec, path: Path) -> None:
        said = [field for field in _OF_ALL if _says(spec, field)]
        if said:
            fields = " and ".join(f"`{field}`" for field in said)
            message = f"what this workflow says with {fields} has no effect where it is used"
            self.faults.add(path, message, hint="write it at the top of this document, for all tasks", warning=True)

    # --- what it is given ---------------------------------------------------------------------------------------------

    def _bindings(self, task: Task, path: Path) -> list[dict[str, Any]] | None:
        """What `item` and `matrix` are for each copy, in the order of all fan-outs. None: there are faults."""
        lists = [[(f"matrix.{key}", value) for value in values] for key, values in task.matrix.items()]
        if task.foreach is not None:
            items: Any = task.foreach
            if isinstance(items, Template):
                try:
                    items = self._value(items.parts[1], {}, (*path, "foreach"), self._scope.for_task_once())
                except _NotYet as not_yet:
                    if not_yet.is_later:
                        message = (
                            "the list is not known yet: a workflow is put into the graph when this one is submitted"
                        )
                        hint = (
                            "write a fixed list, or an expression over `params`; to go on with each item of another "
                            "fan-out, put both steps into one workflow, and use that for each item"
                        )
                        self.faults.add((*path, "foreach"), message, hint=hint)
                        return None
                    return [{}]  # as an example
            if not isinstance(items, list | tuple):
                self.faults.add((*path, "foreach"), f"expected a list, the expression yields {quote(items)}")
                return None
            lists.insert(0, [("item", item) for item in items])
        count = 1
        for one in lists:
            count *= len(one)
        if count > self.limits.uses_count:
            most = f"{self.limits.uses_count} (limit uses_count)"
            self.faults.add(path, f"{count} copies of a workflow, at most {most} are allowed", code="limit", key=True)
            return None
        return [dict(pairs) for pairs in itertools.product(*lists)]

    def _passed(self, task: Task, binding: Mapping[str, Any], path: Path) -> tuple[dict[str, Any], dict[str, str]]:
        """Values of `with`, and the expressions of those that are known later."""
        known: dict[str, Any] = {}
        later: dict[str, str] = {}
        scope = self._scope.for_task(task)
        for name, value in task.with_.items():
            try:
                known[name] = self._filled(value, binding, (*path, "with", name), scope)
            except _NotYet as not_yet:
                if not_yet.is_later:
                    later[name] = as_cel(value, binding)
        return known, later

    def _filled(self, value: Any, binding: Mapping[str, Any], path: Path, scope: Scope) -> Any:
        if isinstance(value, dict) and set(value) == {"$cel"}:
            return render_text(Template(tuple(value["$cel"])), lambda one: self._value(one, binding, path, scope))
        if isinstance(value, dict):
            return {key: self._filled(child, binding, path, scope) for key, child in value.items()}
        return [self._filled(child, binding, path, scope) for child in value] if isinstance(value, list) else value

    def _value(self, source: str, binding: Mapping[str, Any], path: Path, scope: Scope) -> Any:
        names = references(source)
        if any(name.startswith(("tasks.", "run.")) or name[7:] in self._given.later for name in names):
            raise _NotYet(is_later=True)
        self.by_params |= any(name.startswith("params.") for name in names)
        values = {**self._values, **binding}
        try:
            program = compile_expr(source, scope, limits=self.limits.expressions)
        except ExprError:
            raise _NotYet(is_later=False) from None  # all expressions are checked, and their faults told, in their turn
        if not all(name in values for name in names):
            raise _NotYet(is_later=False)
        try:
            return evaluate(program, values)
        except ExprError as error:
            self.faults.add(path, error.message, hint=error.hint, code="expression", text=source)
            raise _NotYet(is_later=False) from None

    def _given_to(self, prefix: str, known: Mapping[str, Any], later: Iterable[str]) -> Given:
        """With what was given for it by its full name, as `train__lr`, which wins."""
        own, texts = (
            {name.removeprefix(prefix): value for name, value in values.items() if name.startswith(prefix)}
            for values in (self._given.params, self._given.texts)
        )
        return Given({**known, **own}, texts, tuple(later))

    def _check_names(self, task: Task, spec: Spec, path: Path) -> None:
        declared = {param.name: param for param in spec.params}
        for name in task.with_:
            if name not in declared:
                told = partial(_known, name, declared)
                self.faults.add((*path, "with", name), f"it has no param {quote(name)}", hint=told, key=True)
        missing = [name for name, param in declared.items() if param.required and name not in task.with_]
        if missing:
            hint = f"write with: {{{', '.join(f'{name}: ...' for name in missing)}}}"
            self.faults.add((*path, "use"), f"it requires {' and '.join(map(quote, missing))}", hint=hint)

    def _checked(self, spec: Spec, known: Mapping[str, Any], later: Mapping[str, str], path: Path) -> dict[str, Any]:
        """A value for each of its params that has one now."""
        values = {}
        for param in spec.params:
            where = (*path, "with", param.name)
            if param.name in later:
                if param.enum or param.pattern or param.min is not None or param.max is not None:
                    message = f"`{param.name}` is bounded there, and an output is not known when that is checked"
                    self.faults.add(where, message, hint="leave out `enum`, `min`, `max` and `pattern` of this param")
                continue
            try:
                values[param.name] = value_of(param, known, False, self.limits)
            except InvalidScalar as wrong:
                if param.name in known:
                    self.faults.add(where, wrong.message, hint=wrong.hint)
        return values


class _Part:
    """A document in line, as a text of its own."""

    faults: tuple[Fault, ...] = ()
    warnings: tuple[Fault, ...] = ()

    def __init__(self, mapping: Any, locate: Locate, path: Path) -> None:
        self.mapping = mapping
        self.locate = _Within(locate, path)


class _Within:
    """The `Locate` of a part of a document."""

    def __init__(self, whole: Locate, path: Path) -> None:
        self._whole = whole
        self._path = path

    @property
    def is_respelt(self) -> bool:
        return self._whole.is_respelt

    def __call__(
        self, path: Path, *, key: bool = False, text: str = "", offset: int = 0, template: int = 0
    ) -> tuple[int, int]:
        return self._whole((*self._path, *path), key=key, text=text, offset=offset, template=template)

    def lines(self, path: Path) -> Mapping[str, int]:
        return self._whole.lines((*self._path, *path))

    def written(self, path: Path) -> str:
        return self._whole.written((*self._path, *path))


def _placed(fault: Fault, document: Document) -> Fault:
    if fault.file:
        return fault
    if not document.within:
        return replace(fault, file=document.place.file)
    return replace(fault, path=".".join(filter(None, (show_path(document.within), fault.path))))


def _known(name: str, declared: Iterable[str]) -> str:
    return nearest(name, declared) or f"it has {', '.join(list(declared)[:10]) or 'none'}"


def _types(outputs: Mapping[str, list[Task]]) -> dict[str, OutputType]:
    """As others see them. That of a fan-out is a list, of which no output is declared."""
    found: dict[str, OutputType] = {}
    for output, (task, *_) in outputs.items():
        kinds = {output: task.outputs[output], **(task.types_of(output) if task.is_artifact(output) else {})}
        found |= dict.fromkeys(kinds, "json") if task.is_fanout else kinds
    return found


def _says(spec: Spec, field: str) -> bool:
    value = getattr(spec, "timeout_ms" if field == "timeout" else field)
    return not value if field == "fail_fast" else bool(value)


def _outputs(spec: Spec) -> dict[str, list[Task]]:
    found: dict[str, list[Task]] = {}
    for task in spec.tasks:
        for output in task.outputs:
            found.setdefault(output, []).append(task)
    return found
