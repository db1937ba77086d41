"""Count how large a workflow becomes when it is compiled, so that a small file cannot expand into a huge one.

YAML aliases, `defaults`, `storage` and sub-workflows all copy parts of a file. For example, a file of 400 KB with
100 KB of `defaults` and 10,000 tasks expands to 1 GB. The compiler adds each copy to a `Budget` before it makes the
copy, and stops at the first limit that is exceeded. `subworkflows.counting` does this for sub-workflows.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any, Literal

from ffd.compiler.diagnostics import Path
from ffd.core.spec_rules.limits import DocumentLimits

Limit = Literal["expanded_bytes", "uses_count", "used_tasks_count", "edges_count", "param_bytes"]
TASK_GROUPS = ("tasks", "finally", "on_exit")
VALUE_BYTES = 8  # the size of every value, in addition to its text and its elements
_UNITS: dict[Limit, str] = {
    "expanded_bytes": "bytes with its aliases, `defaults` and sub-workflows expanded",
    "uses_count": "sub-workflows, counting nested ones and each copy",
    "used_tasks_count": "tasks and parameters in its sub-workflows",
    "edges_count": "dependencies",
    "param_bytes": "bytes of parameter values in its sub-workflows",
}
_FEWER_COPIES = "use fewer copies, or fan out over a task instead of a sub-workflow"
_HINTS: dict[Limit, str] = {
    "expanded_bytes": "move large text to the image or a volume, or replace similar tasks with one that has `foreach`",
    "uses_count": _FEWER_COPIES,
    "used_tasks_count": _FEWER_COPIES,
}


class LimitExceeded(Exception):
    """Raised to stop compiling all files of a submission. `path` is the field to blame in the main file."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        self.path: Path = ("tasks",)


class Budget:
    """The running totals of one submission, which all of its workflow files share.

    Attributes:
        checkpoint: Called often while the submission compiles. It can raise an exception to abandon the work.
    """

    def __init__(self, limits: DocumentLimits, checkpoint: Callable[[], None] | None = None) -> None:
        self.limits = limits
        self.checkpoint = checkpoint or (lambda: None)
        self.totals: Counter[Limit] = Counter()
        self._utf8_bytes: dict[str, int] = {}  # avoids encoding a long text again for each alias

    def add(self, limit: Limit, amount: int) -> None:
        """Increase a total, and raise `LimitExceeded` if it is now above its limit."""
        self.totals[limit] += amount
        maximum = getattr(self.limits, limit)
        if self.totals[limit] > maximum:
            message = f"the workflow has more than {maximum} {_UNITS[limit]} (limit {limit})"
            raise LimitExceeded(message, _HINTS.get(limit, ""))

    def document_size(self, mapping: dict[str, Any]) -> int:
        """Return the size of a parsed workflow file, with `defaults` and `storage` copied into each task."""
        shared_bytes = sum(self.size(mapping[field]) for field in ("defaults", "storage") if field in mapping)
        return self.size(mapping) + (shared_bytes * count_heirs(mapping) if shared_bytes else 0)

    def size(self, value: Any) -> int:
        """Return the size of a parsed value in bytes, counting each use of a YAML alias."""
        if isinstance(value, str):
            if not value.isascii() and value not in self._utf8_bytes:
                self._utf8_bytes[value] = len(value.encode("utf-8", "replace"))
            return VALUE_BYTES + (len(value) if value.isascii() else self._utf8_bytes[value])
        if isinstance(value, dict):
            return VALUE_BYTES + sum(map(self.size, value)) + sum(map(self.size, value.values()))
        return VALUE_BYTES + (sum(map(self.size, value)) if isinstance(value, list | tuple) else 0)


def section(mapping: dict[str, Any], field: str) -> dict[str, Any]:
    """Return a map such as `tasks` from a workflow file that has not been validated yet, or {} if there is none."""
    value = mapping.get(field)
    return value if isinstance(value, dict) else {}


def task_maps(mapping: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the main and `finally` tasks of a workflow file that has not been validated yet."""
    return [task for group in TASK_GROUPS for task in section(mapping, group).values() if isinstance(task, dict)]


def count_heirs(mapping: dict[str, Any]) -> int:
    """Count the tasks that inherit `defaults` and `storage`, which are those without `use`."""
    return sum("use" not in task for task in task_maps(mapping))


def has_path(value: Any, path: Path) -> bool:
    """Return whether `path` exists in a nested structure of dicts and lists."""
    for step in path:
        if not (step in value if isinstance(value, dict) else isinstance(value, list) and step in range(len(value))):
            return False
        value = value[step]
    return True
