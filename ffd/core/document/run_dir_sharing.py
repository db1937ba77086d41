"""Warn when a workflow seems to pass a file to or from the copies of a sub-workflow through `$FFD_RUN_DIR`.

Each copy has its own run directory, so `$FFD_RUN_DIR/data.csv` is one file in the parent and another in each copy.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from ffd.core.document.diagnostics import Diagnostics
from ffd.core.spec import ARTIFACT, Spec, Task, Text

_FILE_NAME = re.compile(r"""\$\{?FFD_RUN_DIR\}?"?/"?(\w[\w.-]*)""")  # the literal start of a name in the directory


def warn_of_unshared_files(inlined: Spec, faults: Diagnostics) -> None:
    """Warn once per task with `use` if its copies name a file that a task in the parent's directory also names."""
    separate = [copy for copy in inlined.subworkflows if copy.has_run_dir]
    if not separate:
        return
    tasks = {task.name: task for task in (*inlined.tasks, *inlined.finally_tasks)}
    inner = {name for copy in separate for name in copy.tasks}
    outer_names, outer_artifacts = _file_names(task for name, task in tasks.items() if name not in inner)
    # The copies of one task are alike. Nested copies were checked with their own parent.
    first_copies = {copy.task: copy for copy in reversed(separate) if copy.task not in inner}
    for use_task, copy in first_copies.items() if outer_names else ():
        names, artifacts = _file_names(tasks[name] for name in copy.tasks)
        shared = (names & outer_names) - (artifacts & outer_artifacts)  # If both produce it, each has its own.
        if shared:
            name, directory = min(shared), copy.prefix.rstrip("_")
            message = f"`$FFD_RUN_DIR/{name}` is not shared with `{use_task}`, whose copies have their own directories"
            hint = f"in a copy, write $FFD_RUN_DIR/../{name}; in this file, write $FFD_RUN_DIR/{directory}/{name}"
            faults.add(("tasks", use_task), message, hint=hint, key=True, warning=True)


def _file_names(tasks: Iterable[Task]) -> tuple[set[str], set[str]]:
    """Return the names in `$FFD_RUN_DIR` that the tasks mention, and those among them that are artifacts."""
    names: set[str] = set()
    artifacts: set[str] = set()
    for task in tasks:
        for text in (task.script, *task.argv, *task.files.values()):
            names.update(_names_in(text))
        for variable, text in task.env.items():
            (artifacts if variable.startswith(ARTIFACT) else names).update(_names_in(text))
    return names | artifacts, artifacts


def _names_in(text: Text) -> list[str]:
    return _FILE_NAME.findall(text if isinstance(text, str) else " ".join(text.parts[::2]))
