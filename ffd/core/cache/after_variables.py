"""Set the `FFD_AFTER*` variables, which tell a task about the run that its workflow waited for (`--after`).

They hold that run's name, directory and outputs. A cached task gets them only if its definition mentions them, because
only then does its cache key cover that run (see `cache_key`).
"""

import re
from itertools import pairwise
from typing import Final

from ffd.core.expr import ExprError, references
from ffd.core.row_parts.awaited_run import AwaitedRun
from ffd.core.spec import Task, Template
from ffd.core.spec_rules.command_text import literal_text
from ffd.core.spec_rules.task_expressions import mentions, names_used

RUN_VARIABLE: Final = "FFD_AFTER"
DIRECTORY_VARIABLE: Final = "FFD_AFTER_DIR"
OUTPUTS_VARIABLE: Final = "FFD_AFTER_OUTPUTS"
_EXPRESSION_NAMES: Final = ("run.after", "run.after_dir", "run.after_outputs")
_WITHOUT_DEFAULT: Final = re.compile(r"\$FFD_AFTER_DIR\b|\$\{FFD_AFTER_DIR\}")  # not ${FFD_AFTER_DIR:-x}


def names_awaited_run(task: Task) -> bool:
    """Return whether a task's definition has the variables or their expressions."""
    return mentions(task, RUN_VARIABLE) or not _expression_names(task).isdisjoint(_EXPRESSION_NAMES)


def uses_outputs(task: Task) -> bool:
    return mentions(task, OUTPUTS_VARIABLE) or "run.after_outputs" in _expression_names(task)


def uses_directory(task: Task) -> bool:
    """Return whether a script or an expression of a task has the directory. No shell expands a plain argument."""
    if "run.after_dir" in _expression_names(task):
        return True
    return mentions(task, DIRECTORY_VARIABLE) and not _has_unexpanded_directory(task)


def _has_unexpanded_directory(task: Task) -> bool:
    """Return whether a task's `command` has the variable in a single word, as in `cat $FFD_AFTER_DIR/model.pt`."""
    words = [word for word in task.argv if isinstance(word, str)]
    plain = [word for before, word in pairwise(["", *words]) if before != "-c" and len(word.split()) == 1]
    return any(map(_WITHOUT_DEFAULT.search, plain))


def _expression_names(task: Task) -> set[str]:
    names = set(names_used(task))
    if isinstance(task.foreach, Template):
        names.update(references(task.foreach.expressions[0]))
    return names


def after_variables(run: AwaitedRun, task: Task) -> dict[str, str]:
    """Return a task's variables. Raise `ExprError` if its shell would expand a missing directory to nothing."""
    if task.cache is not None and not names_awaited_run(task):
        return {}
    variables = {RUN_VARIABLE: run.handle}
    if run.outputs:
        variables[OUTPUTS_VARIABLE] = run.outputs
    if run.directory:
        variables[DIRECTORY_VARIABLE] = run.directory
    elif _WITHOUT_DEFAULT.search(literal_text(task)):
        raise ExprError(f"${DIRECTORY_VARIABLE} has no value: {run.missing_text}")
    return variables
