"""Summarize the commands of a task's downstream tasks, so that its wrapper can tell which files they read.

Each task works in its own copy of the code snapshot, so a later task does not see what this one changes there.
`ffd.runner.changed_code` uses the summaries to warn of that.
"""

from typing import Final

from ffd.core.spec import Task
from ffd.core.spec_rules.command_text import command_of
from ffd.core.spec_rules.task_expressions import outputs_read
from ffd.core.workflow.dag import Dag
from ffd.portable.command_words import parse_command

TASKS_COUNT: Final = 8  # Only the nearest tasks count.
SCANNED_CHARS: Final = 2_000
SUMMARY_CHARS: Final = 300
# What the summary puts before a word, so that `parse_command` gives it the same role again.
_FORMS: Final = {"script": "sh ", "makefile": "make -f ", "module": "-m ", "module_or_path": "-m ", "import": "import "}


def later_commands(dag: Dag, name: str) -> dict[str, tuple[str, str]]:
    """Return the `workdir` and a summary of the command for each task downstream of the task `name`.

    A task that reads an artifact of `name` is left out, because it does not rely on the snapshot for those files.
    """
    producer = dag.tasks[name]
    found = [name]
    commands: dict[str, tuple[str, str]] = {}
    for parent in found:  # The list grows, which makes this a breadth-first search.
        for child, _ in dag.vertices[parent].children[:TASKS_COUNT]:
            if child in found or len(found) > TASKS_COUNT:
                continue
            found.append(child)
            task = dag.tasks[child]
            reads_artifact = any(producer.is_artifact(output) for output in outputs_read(task, producer))
            if not reads_artifact and isinstance(task.workdir, str) and (summary := _summary(task)):
                commands[child] = (task.workdir, summary)
    return commands


def _summary(task: Task) -> str:
    """Return the modules and relative paths that a task's command reads, one on each line."""
    words = [word for word in parse_command(command_of(task)[:SCANNED_CHARS]) if word.role != "redirection"]
    kept = [_FORMS.get(word.role, "") + word.path for word in words if not word.path.startswith("/")]
    return "\n".join(dict.fromkeys(kept))[:SUMMARY_CHARS]
