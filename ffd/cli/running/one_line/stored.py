"""Recognize a one-line job from its stored definition, so that later commands can print its results."""

from typing import TYPE_CHECKING

from ffd.cli.running.one_line.options import Job
from ffd.cli.running.one_line.workflow import ARTIFACT, TASK, Workflow
from ffd.cli.source import COMMAND_SOURCE, Source
from ffd.core.spec import MAXIMIZE_LABEL, MINIMIZE_LABEL

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.pages import WorkflowPage


async def stored_sweep(client: Client, page: WorkflowPage, code_dir: str) -> Workflow | None:
    """Return the `stored_job` of a run if it is a sweep."""
    workflow = await stored_job(client, page, code_dir)
    return workflow if workflow and workflow.job.sweep else None


async def stored_job(client: Client, page: WorkflowPage, code_dir: str) -> Workflow | None:
    """Rebuild enough of a one-line job to print its results. Return None if the run is not such a job.

    `page` is the run's status. `code_dir` is the directory given with --code, or "". The printed results suggest
    downloading a trial's files next to that directory.
    """
    if page.task_count > 2:  # A job has its command, and may have a task that resolves its Python requirements.
        return None
    spec = await client.spec(str(page.id))
    task = next((task for task in spec["tasks"] if task["name"] == TASK), None)
    if task is None or not (task.get("matrix") or spec.get("description")):
        return None
    objective = page.labels.get(MAXIMIZE_LABEL) or page.labels.get(MINIMIZE_LABEL, "")
    job = Job(
        command=(),
        fields={},
        sweep=task.get("matrix", {}),
        env={},
        passed_env={},
        objective=objective.removeprefix(f"{TASK}."),
        is_maximized=MAXIMIZE_LABEL in page.labels,
        code_dir=code_dir,
    )
    is_stored = ARTIFACT in task.get("outputs", ())
    return Workflow(
        job, Source(b"", COMMAND_SOURCE), is_private=bool(page.code), is_stored=is_stored, labels=page.labels
    )
