"""Decide which of its submitter's or daemon's environment variables a task inherits.

The result is "basic" for a small fixed set, "listed" for a longer fixed list, or "all" (see `effects.Inheritance`).
"""

from ffd.core.effects import Inheritance
from ffd.core.packed_env import inherits_env, sets_inherit_env
from ffd.core.spec import Spec, Task


def inheritance_of(task: Task, inherits_terminal: bool) -> Inheritance:
    """Return the variables that a task inherits. `inherits_terminal` says whether its run has the submitter's.

    A cache key cannot see inherited variables, so a cached task gets only those that should not change its result.
    """
    if inherits_env(task.env):
        return "all"
    if not inherits_terminal or sets_inherit_env(task.env) or task.resolves_python or task.is_workflow:
        return "basic"
    return "listed" if task.cache is not None else "all"


def refuses_withheld(task: Task, inherits_terminal: bool) -> bool:
    """Return whether a task fails if it looks up a variable of the terminal that its `cache` keeps from it."""
    is_withheld = inheritance_of(task, inherits_terminal) == "listed"
    return is_withheld and not task.image and "missing_variable" not in task.accept_doubts


def inheriting_tasks(spec: Spec, inherits_terminal: bool) -> list[Task]:
    """Return the tasks that inherit all variables."""
    return [task for task in (*spec.tasks, *spec.finally_tasks) if inheritance_of(task, inherits_terminal) == "all"]
