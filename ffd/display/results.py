"""Format a run's results and final outputs for a terminal."""

import json
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any

from ffd.core.final_tasks import final_task_names
from ffd.core.pages import TaskPage, WorkflowPage
from ffd.core.text import counted
from ffd.display import formatting, terminal

RESULTS_SHOWN = 30
VALUE_CHARS = 200


def result_lines(page: WorkflowPage, ffd: str = "ffd") -> list[str]:
    """Return an indented line for each result of a successful run, such as `loss = 0.25`, or for why it is missing."""
    if page.state != "succeeded":
        return []
    return _value_lines(page.results, page.missing_results, f"{ffd} get {page.handle} -o json")


def final_outputs(page: WorkflowPage, tasks: Sequence[TaskPage]) -> dict[str, Any]:
    """Return the final tasks' outputs under names such as `score.accuracy`, unless the run declares results."""
    if page.result_count:
        return {}
    main = {task.name: task for task in tasks if not task.finally_}
    names = final_task_names({name: task.needs for name, task in main.items()})
    return {f"{task}.{name}": value for task in names for name, value in main[task].outputs.items()}


def final_output_lines(page: WorkflowPage, tasks: Sequence[TaskPage], ffd: str = "ffd") -> list[str]:
    return _value_lines(final_outputs(page, tasks), {}, f"{ffd} describe {page.handle} -o json")


def _value_lines(values: Mapping[str, Any], missing: Mapping[str, str], full_command: str) -> list[str]:
    texts = {name: _value_text(value) for name, value in islice(values.items(), RESULTS_SHOWN)}
    lines = [f"  {name} = {_shortened(text)}" for name, text in texts.items()]
    lines += [f"  {name} is missing: {reason}" for name, reason in missing.items()][:RESULTS_SHOWN]
    is_cut = any(len(text) > VALUE_CHARS for text in texts.values())
    if is_cut or len(lines) < len(values) + len(missing):
        lines.append(f"  in full:  {full_command}")
    return [terminal.cell(line) for line in lines]


def _value_text(value: Any) -> str:
    if isinstance(value, list) and value and all(map(_is_file, value)):
        return counted(len(value), "file")
    return formatting.artifact(value) or json.dumps(value, ensure_ascii=False)


def _is_file(value: Any) -> bool:
    return bool(formatting.artifact(value)) or (isinstance(value, str) and value.startswith("ffd://"))


def _shortened(text: str) -> str:
    return text if len(text) <= VALUE_CHARS else f"{text[:VALUE_CHARS]}..."
