"""Indexes over one Spec, made once per document and shared by all its workflows. Read-only.

Used by state, the stages and views. Never here: anything about a particular workflow.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache

import msgspec

from ffd.core.expr import Expect, Program, Scope, compile_expr
from ffd.core.resources import Amounts, amounts_on
from ffd.core.spec import PARTS_COUNT, Gang, Need, Resources, Spec, Task, Template, share_parts
from ffd.core.workflow.duration_estimates import length_ms, name_of
from ffd.core.workflow.outcomes import MEETS

Edges = tuple[tuple[str, frozenset[str]], ...]


class Vertex:
    """A task and its place in the graph. `order`: in the document, finally tasks (`is_final`) last. `children`: who
    needs it, with the ends that are asked for; finally tasks have some only among themselves. `is_timed`: it may have a
    timer while it waits or runs; `has_expressions`: it is launched with some. `hears_all`: it is skipped only when all
    that it needs has ended, because somebody behind it asks whether a failure led to that (`not-failed`)."""

    __slots__ = (
        "_held",
        "_models",
        "_replicas",
        "children",
        "has_expressions",
        "hears_all",
        "is_final",
        "is_timed",
        "order",
        "spec",
    )

    def __init__(self, spec: Task, order: int, children: Edges, is_final: bool) -> None:
        self.spec = spec
        self.order = order
        self.children = children
        self.is_final = is_final
        self.is_timed = is_timed(spec)
        self.has_expressions = not is_literal(spec)
        self.hears_all = False
        self._held: Amounts | None = None  # by a gang placed like the last one
        self._replicas = 0
        self._models: tuple[str, ...] = ()

    def held(self, replicas: int, models: tuple[str, ...]) -> Amounts:
        """What a placed gang of this task holds (`amounts.amounts_on`). Read-only."""
        held = self._held
        if held is None or replicas != self._replicas or models != self._models:
            held = self._held = _held_by(self.spec.resources, replicas, models)
            self._replicas, self._models = replicas, models
        return held


@lru_cache(PARTS_COUNT)
def _held_by(ask: Resources, replicas: int, models: tuple[str, ...]) -> Amounts:
    """One object for all tasks alike."""
    return amounts_on(ask, replicas, models)


class Dag:
    """`tasks` maps every task (main and finally) by name, `vertices` likewise. `followers[name]`: whose gangs go where
    this one's are (`with`). `has_bounds`: there is a `max_parallel` somewhere."""

    __slots__ = (
        "_after_failure",
        "_first_after_failure",
        "_programs",
        "_requests",
        "_scope",
        "_tails",
        "_upwards",
        "finally_names",
        "followers",
        "has_bounds",
        "main_names",
        "names",
        "spec",
        "tasks",
        "vertices",
    )

    def __init__(self, spec: Spec) -> None:
        self.spec = spec
        self.tasks: dict[str, Task] = {t.name: t for t in (*spec.tasks, *spec.finally_tasks)}
        share_parts(self.tasks.values())
        self.names: tuple[str, ...] = tuple(self.tasks)
        self.main_names: tuple[str, ...] = self.names[: len(spec.tasks)]
        self.finally_names: tuple[str, ...] = self.names[len(spec.tasks) :]
        self.vertices: dict[str, Vertex] = self._vertices()
        self.followers: dict[str, list[Task]] = {}
        for task in self.tasks.values():
            for name in task.gang.topology_with:
                self.followers.setdefault(name, []).append(task)
        self.has_bounds = bool(spec.max_parallel) or any(task.max_parallel for task in self.tasks.values())
        self._after_failure: dict[str, frozenset[str]] = {}
        self._first_after_failure: dict[str, int] = {}
        self._requests: dict[tuple[Resources, Gang], list[Task]] = {}
        self._scope: Scope | None = None
        self._tails: list[int] | None = None
        self._upwards: list[tuple[int, str, int, tuple[int, ...]]] | None = None
        self._programs: dict[tuple[str, str, bool, Expect], Program] = {}

    def program(self, task: Task, source: str, *, once: bool, expect: Expect) -> Program:
        """The compiled expression, kept for as long as the document is. `once`: as `when` and `foreach` are seen."""
        key = (task.name, source, once, expect)
        found = self._programs.get(key)
        if found is None:
            self._scope = self._scope or Scope.of_spec(self.spec)
            is_final = self.vertices[task.name].is_final
            base = self._scope
            scope = base.for_task_once(is_final=is_final) if once else base.for_task(task, is_final=is_final)
            found = self._programs[key] = compile_expr(source, scope, expect=expect)
        return found

    def requests(self) -> Iterator[tuple[Resources, Gang, list[Task]]]:
        """What tasks ask for, each request once, with the tasks that do; in document order."""
        if not self._requests:
            for task in self.tasks.values():
                self._requests.setdefault((task.resources, task.gang), []).append(task)
        return ((ask, gang, tasks) for (ask, gang), tasks in self._requests.items())

    def _vertices(self) -> dict[str, Vertex]:
        edges: dict[str, list[tuple[str, frozenset[str]]]] = {}
        for task in self.tasks.values():
            for need in task.needs:
                edges.setdefault(need.task, []).append((task.name, MEETS[need.outcome]))
        main_count = len(self.main_names)
        vertices = {
            name: Vertex(task, order, tuple(edges.get(name, ())), order >= main_count)
            for order, (name, task) in enumerate(self.tasks.items())
        }
        walk = [need.task for task in self.tasks.values() for need in task.needs if need.outcome == "not-failed"]
        while walk:
            vertex = vertices[walk.pop()]
            if not vertex.hears_all:
                vertex.hears_all = True
                walk.extend(need.task for need in vertex.spec.needs)
        return vertices

    def tails(self) -> list[int]:
        """The longest path from each task to an end, itself included, by declared durations (`tails_by`)."""
        if self._tails is None:
            self._tails = self.tails_by({})
        return self._tails

    def tails_by(self, learnt: dict[str, int]) -> list[int]:
        """The longest path from each task to an end, itself included, in milliseconds, by `Vertex.order`: "highest
        level first" (Hu, Oper. Res. 1961). By what is `learnt` (`Forecast.plans`) and declared; a task of unknown
        duration counts for 1 ms, so that then the number of steps decides."""
        if self._upwards is None:
            self._upwards = list(self._walk_upwards())
        tails = [0] * len(self.names)
        for order, name, declared_ms, children in self._upwards:
            behind_ms = 0
            for child in children:
                behind_ms = max(behind_ms, tails[child])
            mean = learnt.get(name_of(name, declared_ms), 0) if learnt else 0
            tails[order] = behind_ms + (length_ms(declared_ms, mean) or 1)
        return tails

    def _walk_upwards(self) -> Iterator[tuple[int, str, int, tuple[int, ...]]]:
        """(order, task, declared duration, its children), children before their parents."""
        vertices = self.vertices
        left = {name: len(vertex.children) for name, vertex in vertices.items()}
        walk = [name for name in self.names if not left[name]]
        while walk:
            vertex = vertices[walk.pop()]
            task = vertex.spec
            yield vertex.order, task.name, task.timeouts.run_ms, tuple(vertices[c].order for c, _ in vertex.children)
            for need in task.needs:
                left[need.task] -= 1
                if not left[need.task]:
                    walk.append(need.task)

    def is_excused(self, name: str) -> bool:
        """May this task fail, and the workflow succeed? A document that was accepted under the first rules keeps them:
        there a `failed` or `done` need excused the failure of the task that it names."""
        if self.spec.rules == 1:
            return any("failed" in ends for _, ends in self.vertices[name].children)
        return self.tasks[name].allow_failure

    def after_failure(self, name: str) -> frozenset[str]:
        """What still runs when a failure of this task stops all others: what needs it as `failed` or `done`, and what
        follows from that."""
        if name not in self._after_failure:
            walk = [child for child, ends in self.vertices[name].children if "failed" in ends]
            found = dict.fromkeys(walk)
            while walk:
                children = [child for child, _ in self.vertices[walk.pop()].children if child not in found]
                found.update(dict.fromkeys(children))
                walk.extend(children)
            self._after_failure[name] = frozenset(found)
        return self._after_failure[name]

    def first_after_failure(self, name: str) -> int:
        """The place of the first of those; there must be one."""
        if name not in self._first_after_failure:
            self._first_after_failure[name] = min(self.vertices[found].order for found in self.after_failure(name))
        return self._first_after_failure[name]

    def roots(self, names: tuple[str, ...]) -> list[str]:
        """Those of `names` that need nothing, in document order."""
        return [name for name in names if not self.tasks[name].needs]


def dag_of(spec: bytes) -> Dag:
    """Of an encoded Spec."""
    return Dag(msgspec.msgpack.decode(spec, type=Spec))


def is_timed(task: Task) -> bool:
    """May it have a timer while it waits or runs (one for its backoff does not count)?"""
    limits = task.timeouts
    return bool(limits.run_ms or limits.queue_ms or limits.start_ms or limits.idle_ms or task.gang.min_replicas)


def has_queue_clock(task: Task) -> bool:
    """Does anything happen when it waited for room long enough?"""
    return bool(task.timeouts.queue_ms or task.gang.min_replicas)


def is_literal(task: Task) -> bool:
    """Is there no expression in what this task is launched with?"""
    if (
        task.bindings
        or task.with_
        or task.file_names
        or (task.checkpoint is not None and isinstance(task.checkpoint.path, Template))
    ):
        return False
    texts = [*task.argv, task.workdir]
    if task.env or task.files:
        texts += (*task.env.values(), *task.files.values())
    return Template not in map(type, texts)


def is_met(need: Need, end: str) -> bool:
    """Does a task that ended so (`failure.end_of`) satisfy the need?"""
    return end in MEETS[need.outcome]
