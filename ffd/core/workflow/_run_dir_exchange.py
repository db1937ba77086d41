"""Decide which files pass between a workflow's $FFD_RUN_DIR and those of the copies of its sub-workflows.

Each copy has its own directory, so that copies cannot overwrite each other's files. A workflow may nevertheless treat
them all as one directory:

    prepare    writes $FFD_RUN_DIR/data.csv       each copy gets a copy of data.csv before its tasks start
    trial_0    writes $FFD_RUN_DIR/score-1.txt    when `trial` has ended, the file is linked into the parent's directory
    report     reads $FFD_RUN_DIR/score-*

A workflow that shows that it knows the layout, for example by naming `trial_0` or `$FFD_RUN_DIR/..`, gets no such
files, because it would find them twice. `ffd.plugins.runtime._run_dir_links` does the file operations.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from ffd.core.effects import RunDirExchange
from ffd.core.model import TERMINAL
from ffd.core.spec import ARTIFACT, SUBWORKFLOW_SEPARATOR, Task
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveWorkflow
from ffd.core.workflow.subworkflows import run_subdir

MAX_NAMES_COUNT: Final = 100
_RUN_DIR: Final = r"""\$\{?FFD_RUN_DIR\}?"?/"?"""
_NAME: Final = r"""(\w[\w.-]*)("?[$*?])?"""  # the literal start of a name, and whether more of it follows
_NAMED: Final = re.compile(_RUN_DIR + _NAME)
_WRITTEN: Final = re.compile(
    r"""(?:>|\b(?:tee|touch)(?: -\w+)* |(?:^| )(?:-o|--out[\w-]*)[ =]) *"?""" + _RUN_DIR + _NAME
)
_REACHES_UP: Final = re.compile(_RUN_DIR + r"\.\.|FFD_RUN_DIR\W+(?:\.\.|parent\b)|dirname.{0,20}FFD_RUN_DIR")
_REACHES_DOWN: Final = re.compile(_RUN_DIR + r"""[^\s/]*\*[^\s/]*/|\*\*/|\brglob\(|\bwalk\(|\bgrep -\w*[rR]""")
_FIND: Final = re.compile(r"""\bfind +"?\$\{?FFD_RUN_DIR\}?/?"?/? (?!.*-maxdepth 1\b)""")


class _Directory(NamedTuple):
    """What the tasks that start in one run directory say about it.

    Attributes:
        sweeps: The directory name, without a copy's index, of each task with `use` whose copies are directly inside.
        named: Shell patterns for the entries that the tasks mention.
        written: Those among them that the tasks visibly write.
        reaches_up, reaches_down: Whether a task looks into the parent's directory, or into those of the copies.
    """

    sweeps: dict[str, str]
    named: frozenset[str]
    written: frozenset[str]
    reaches_up: bool
    reaches_down: bool


def run_dir_exchange(live: LiveWorkflow, name: str) -> tuple[RunDirExchange, ...]:
    """Return the exchanges to make before the task `name` starts, in order."""
    if not live.dag.spec.subworkflows:
        return ()
    if live.run_dirs is None or live.run_dirs[0] is not live.dag:
        live.run_dirs = (live.dag, _directories(live.dag))
    directories: dict[str, _Directory] = live.run_dirs[1]
    own = run_subdir(live.dag, name)
    exchanges: list[RunDirExchange] = []
    steps = own.split("/") if own else []
    for depth in range(len(steps)):
        parent, child = "/".join(steps[:depth]), "/".join(steps[: depth + 1])
        below = (
            [entry for path, entry in directories.items() if _is_below(path, child)] if depth + 1 < len(steps) else []
        )
        outer, inner = directories[parent], [directories[child], *below]
        written = frozenset(pattern for each in inner for pattern in each.written)
        named = outer.named.union(*(each.named for each in inner))
        if named and not directories[child].reaches_up:
            exchanges += _collections(live, directories, parent)
            exchanges.append(RunDirExchange(child, inherits=_limited(named), written=_limited(written)))
    return (*exchanges, *_collections(live, directories, own))


def _collections(live: LiveWorkflow, directories: dict[str, _Directory], path: str) -> list[RunDirExchange]:
    """Return the exchanges that link the files of finished copies into `path`, starting with the innermost."""
    directory = directories[path]
    ended = tuple(stem for task, stem in directory.sweeps.items() if live.tasks[task].row.state in TERMINAL)
    if not ended or directory.reaches_down:
        return []
    inner = [
        child for child, entry in directories.items() if entry.sweeps and child and child.rpartition("/")[0] == path
    ]
    nested = [exchange for child in inner for exchange in _collections(live, directories, child)]
    return [*nested, RunDirExchange(path, collects=ended, written=_limited(directory.written))]


def _directories(dag: Dag) -> dict[str, _Directory]:
    tasks: dict[str, list[Task]] = {"": []}
    for name, task in dag.tasks.items():
        tasks.setdefault(run_subdir(dag, name), []).append(task)
    sweeps: dict[str, dict[str, str]] = {}
    for copy in (copy for copy in dag.spec.subworkflows if copy.has_run_dir):
        enclosing = [each.prefix for each in dag.enclosing.get(copy.task, ()) if each.has_run_dir]
        stem = copy.task.removeprefix(enclosing[-1] if enclosing else "").removesuffix(SUBWORKFLOW_SEPARATOR)
        sweeps.setdefault(run_subdir(dag, copy.task), {})[copy.task] = stem
    return {path: _directory(own, sweeps.get(path, {})) for path, own in tasks.items()}


def _directory(tasks: list[Task], sweeps: dict[str, str]) -> _Directory:
    lines: dict[str, None] = {}
    for task in tasks:
        texts = [(text, False) for text in (task.script, *task.argv, *task.files.values())]
        texts += [(text, variable.startswith(ARTIFACT)) for variable, text in task.env.items()]
        for text, is_artifact in texts:
            lines[("> " if is_artifact else "") + (text if isinstance(text, str) else "$".join(text.parts[::2]))] = None
        if task.with_:
            lines[msgspec.json.encode(task.with_).decode()] = None
    source = "\n".join(line for line in lines if "FFD_RUN_DIR" in line)
    stems = "|".join(sweeps.values())
    names_copy = bool(stems) and re.search(rf"""[/'"](?:{stems})(?:_[\d$*{{%"'\[]|/)""", source) is not None
    return _Directory(
        sweeps,
        frozenset(start + "*" * bool(more) for start, more in _NAMED.findall(source)),
        frozenset(start + "*" * bool(more) for start, more in _WRITTEN.findall(source)),
        _REACHES_UP.search(source) is not None,
        names_copy or _REACHES_DOWN.search(source) is not None or _FIND.search(source) is not None,
    )


def _is_below(path: str, directory: str) -> bool:
    return path.startswith(f"{directory}/")


def _limited(patterns: Iterable[str]) -> tuple[str, ...]:
    return tuple(sorted(patterns)[:MAX_NAMES_COUNT])
