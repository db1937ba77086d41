"""A directory in which a test runs workflows."""

import json
from pathlib import Path
from typing import Any

from ffd.protocol.shapes import Submission
from support.differential.workflow_runner import Results, Runner

GATE = {"approve": ["group:leads"]}


class Directory:
    """A submit directory with its own project, so that tests share no cached results."""

    def __init__(self, runner: Runner, path: Path) -> None:
        self.runner = runner
        self.path = path
        self.model = path / "model.bin"

    def submit(self, data: str = "good", *, is_remote: bool = False, **tasks: dict[str, Any]) -> str:
        document = json.dumps({"name": "w", "params": {"data": data}, "fail_fast": False, "tasks": tasks})
        project = f"a{abs(hash(self.path))}"
        base_dir = "" if is_remote else str(self.path)
        submission = Submission(source=document.encode(), base_dir=base_dir, project=project, keep_checkpoints=True)
        return str(self.runner.portal.call(self.runner.client.submit_one, submission).workflow)

    def run(self, data: str = "good", **tasks: Any) -> Results:
        return self.runner.results(self.submit(data, **tasks))

    def pause_at(self, task: str, data: str = "good", **tasks: dict[str, Any]) -> str:
        workflow = self.submit(data, **tasks | {task: tasks[task] | GATE})
        assert self.runner.wait_for_task(workflow, task, "unapproved")
        return workflow

    def resume(self, workflow: str, task: str) -> Results:
        self.runner.portal.call(self.runner.client.approve, workflow, task)
        return self.runner.results(workflow)
