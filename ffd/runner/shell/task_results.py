"""Name the artifacts and outputs that a task's program has not produced, after it has succeeded in an `ffd shell`.

A shell that reproduces a task has the command `ffd-task`, which runs that task's program and then this check.
"""

from __future__ import annotations

import json
import os

from ffd.portable.notices import notice
from ffd.runner.artifacts import ARTIFACT
from ffd.runner.artifacts.missing import missing_artifact_text
from ffd.sdk.task_api.files import OutputFile


def check_results(directory: str) -> int:
    """Print what is missing. Return 1 if an artifact is, because the task itself would fail."""
    with open(f"{directory}/settings.json", encoding="utf-8") as file:
        settings = json.load(file)
    program = settings["source_program"]

    written = OutputFile(os.environ["FFD_OUTPUT"], 0)
    unset = [name for name in program.get("expected_outputs", ()) if not written.mentions(name)]
    if unset:
        notice(f"the program wrote no value for {', '.join(unset)} to $FFD_OUTPUT")

    if program["function"]:  # The task wrapper creates the artifacts from the files that a function returns.
        return 0
    code = 0
    for variable in settings.get("env", {}):  # one variable for each artifact's location
        path = os.environ.get(variable, "")
        if "://" not in path and not os.path.exists(path):
            notice(missing_artifact_text(variable.removeprefix(ARTIFACT), os.path.abspath(path)))
            code = 1
    return code
