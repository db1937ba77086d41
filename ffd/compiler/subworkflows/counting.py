"""Count all copies of all sub-workflows before any is compiled, so that an oversized workflow is refused quickly.

Seven files that each use the next one ten times make ten million copies. This pass follows the `use` tasks with the
same `SubworkflowReader` as the compiler, so it sees the same copies, but it reads nothing except `params` and those
tasks. It reports no errors, because the compiler finds them afterward.
"""

from typing import Any

from ffd.compiler.decoding import read_as
from ffd.compiler.diagnostics import Compiled, Diagnostics, Nowhere, Path
from ffd.compiler.expansion import VALUE_BYTES, Budget, LimitExceeded, section, task_maps
from ffd.compiler.params import Given, compile_params
from ffd.compiler.raw import RawTask
from ffd.compiler.submit_time_fields import SubmitTimeEvaluator
from ffd.compiler.subworkflows.library import Place
from ffd.compiler.subworkflows.resolution import SubworkflowReader
from ffd.compiler.tasks import TaskReader
from ffd.core.spec import SUBWORKFLOW_SEPARATOR

Sizes = dict[Path, int]  # the size of each workflow that has been measured, by origin
_COPY_FIELDS = ("use", "with", "foreach", "matrix")  # the fields that determine a task's copies


class _Silent(Diagnostics):
    def add(self, path: Path, message: str, **details: Any) -> None:
        pass


def count_subworkflows(mapping: dict[str, Any], given: Given, place: Place, budget: Budget) -> None:
    """Add each sub-workflow copy of a parsed workflow file to `budget`, which raises `LimitExceeded` at a limit.

    `given` has the values of the file's parameters, and `place` locates the file among those of the submission.
    """
    _count(mapping, given, place, budget, (place.file,), {})


def _count(mapping: dict[str, Any], given: Given, place: Place, budget: Budget, origin: Path, sizes: Sizes) -> None:
    """Count the copies in one workflow. `origin` is its file name, followed by its path if it is written inline."""
    tasks = section(mapping, "tasks")
    uses = {name: task for name, task in tasks.items() if isinstance(task, dict) and "use" in task}
    if not uses:
        return
    faults, limits = _Silent(Nowhere(), 1), budget.limits
    params = compile_params(section(mapping, "params"), faults, limits)
    task_reader = TaskReader(faults, limits, dict.fromkeys(tasks, False))
    reader = SubworkflowReader(faults, limits, place, Nowhere(), params, given, lambda *_: Compiled(None))
    evaluator = SubmitTimeEvaluator(mapping, given, faults, limits)
    for name, task in uses.items():
        path = ("tasks", name)
        fields = evaluator.evaluate_matrix(task, path)
        raw = read_as(RawTask, {key: fields[key] for key in _COPY_FIELDS if key in fields}, path, faults)
        if raw is None or not isinstance(raw.use, str | dict):
            continue
        try:
            for document, arguments in reader.copies(task_reader.read(name, raw, path, 0), raw, path):
                budget.checkpoint()
                child = document.text.mapping if isinstance(document.text.mapping, dict) else {}
                child_origin = (*origin, *document.within) if document.within else (document.place.file,)
                if child_origin not in sizes:
                    sizes[child_origin] = budget.document_size(child)
                budget.add("expanded_bytes", sizes[child_origin])
                _add_copy(child, arguments, budget)
                _count(child, arguments, document.place, budget, child_origin, sizes)
        except LimitExceeded as error:
            error.path = path  # The outermost file sets this last.
            raise


def _add_copy(mapping: dict[str, Any], arguments: Given, budget: Budget) -> None:
    tasks = task_maps(mapping)
    budget.add("uses_count", 1)
    budget.add("used_tasks_count", len(tasks) + len(section(mapping, "params")))
    needs = (task.get("needs") for task in tasks)
    budget.add("edges_count", sum(len(names) for names in needs if isinstance(names, list | dict)))
    for name, value in arguments.params.items():
        if name not in section(mapping, "params") and SUBWORKFLOW_SEPARATOR in name:
            continue  # The user's value for a nested sub-workflow is counted there.
        size_bytes = budget.size(value)
        budget.add("expanded_bytes", size_bytes)
        budget.add("param_bytes", size_bytes // VALUE_BYTES)  # a lower bound; `resolve_params` checks the exact size
