"""Warn if a schedule's run with other parameters shares a checkpoint or artifact path with an earlier run.

`ffd run --from` refuses such a path. A schedule's runs often share one on purpose, so they get only a warning.
"""

from ffd.api.access import Access
from ffd.core.commands import Submit
from ffd.core.workflow.files.written_paths import Collision
from ffd.errors import Refusal
from ffd.plugins.ports import ListQuery

LISTED_COUNT = 100  # A list also has the runs of sub-projects.
WARNINGS_COUNT = 10


async def shared_path_warnings(access: Access, command: Submit) -> tuple[str, ...]:
    """Return a warning for each path that `command` shares with the newest run of its name that may have written."""
    pages = await access.engine.workflows(
        ListQuery(project=command.project, name=command.spec.name, limit=LISTED_COUNT)
    )
    for page in pages:
        has_written = not page.ended_at_ms or page.first_attempt_at_ms or page.round > 1
        if page.project != command.project or not has_written:
            continue
        try:
            newest = await access.engine.stored_run(page.id)
        except Refusal:  # It was deleted just now.
            continue
        findings = await access.engine.compare_repeat(newest, command, access.submitter_env)
        by_path: dict[tuple[str, str], Collision] = {}
        for each in findings.collisions if findings else ():
            by_path.setdefault((each.task, each.path), each)
        return tuple(map(_warning, by_path.values()))[:WARNINGS_COUNT]
    return ()


def _warning(shared: Collision) -> str:
    effect = f"resumes from the checkpoints of {shared.run} in {shared.shown_path}, so its result may be that run's"
    if shared.artifact:
        effect = f"overwrites {shared.shown_path}, where {shared.run} also writes, with its artifact {shared.artifact}"
    return f"task {shared.task} {effect}; to keep the runs apart, put the parameter or ${{{{ run.id }}}} in the path"
